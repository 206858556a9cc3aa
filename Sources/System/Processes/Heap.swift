internal import CLinux
internal import Glibc

/// The memory of this process that the C library's allocator manages.
///
/// By default, glibc has up to eight arenas per CPU, and shrinks one only from its end. Large manifests are allocated on
/// any thread and freed much later, so every arena would stay at its peak size.
package enum Heap {
    private static let trimInterval = Duration.seconds(10)
    /// A trim takes milliseconds, so it waits for this much other CPU time; an idle node does not pay for it.
    private static let cpuMicrosecondsPerTrim = 500_000

    /// Limits the arenas to one per CPU, unless `MALLOC_ARENA_MAX` is set; call it before threads start.
    ///
    /// A trim cannot return a page that still holds one small object, and only its own arena can reuse the rest of it.
    package static func limitArenas() {
        if getenv("MALLOC_ARENA_MAX") == nil { mallopt(M_ARENA_MAX, Int32(sysconf(Int32(_SC_NPROCESSORS_ONLN)))) }
    }

    /// Returns the free pages of all arenas to the kernel.
    package static func trim() { malloc_trim(0) }

    /// Trims the heap periodically while the process is busy, until the task is cancelled.
    package static func trimPeriodically() async {
        var lastTrim = clock()
        while (try? await Task.sleep(for: trimInterval)) != nil {
            guard clock() - lastTrim >= cpuMicrosecondsPerTrim else { continue }
            trim()
            lastTrim = clock()
        }
    }
}

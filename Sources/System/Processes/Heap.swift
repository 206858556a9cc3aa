internal import CLinux
internal import Glibc
internal import Synchronization

/// The memory of this process that the C library's allocator manages.
///
/// By default, glibc has up to eight arenas per CPU, and shrinks one only from its end. Large manifests are allocated on
/// any thread and freed much later, so every arena would stay at its peak size.
package enum Heap {
    private static let trimInterval = Duration.seconds(10)
    /// A trim takes milliseconds, so it waits for this much other CPU time; an idle node does not pay for it.
    private static let cpuMicrosecondsPerTrim = 500_000
    private static let cpusPerArena = 2
    /// The CPU time of the process at the last trim, in microseconds.
    private static let lastTrim = Mutex<clock_t>(0)

    /// Configures the allocator for little fragmentation; call it before threads start.
    ///
    /// A trim cannot return a page that still holds one small object, and only its own arena can reuse the rest of it.
    /// So there are few arenas, unless `MALLOC_ARENA_MAX` is set, and no fast bins, which delay the merging of free
    /// neighbours.
    package static func configure() {
        mallopt(M_MXFAST, 0)
        guard getenv("MALLOC_ARENA_MAX") == nil else { return }
        mallopt(M_ARENA_MAX, Int32(max(1, sysconf(Int32(_SC_NPROCESSORS_ONLN)) / cpusPerArena)))
    }

    /// Returns the free pages of all arenas to the kernel.
    package static func trim() { malloc_trim(0) }

    /// Trims the heap unless the process has hardly run since the last trim.
    package static func trimIfBusy() {
        let isDue = lastTrim.withLock { last in
            guard clock() - last >= cpuMicrosecondsPerTrim else { return false }
            last = clock()
            return true
        }
        if isDue { trim() }
    }

    /// Trims the heap periodically while the process is busy, until the task is cancelled.
    package static func trimPeriodically() async {
        while (try? await Task.sleep(for: trimInterval)) != nil { trimIfBusy() }
    }
}

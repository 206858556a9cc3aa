internal import CLinux
internal import Glibc

/// The memory of this process that the C library's allocator manages.
///
/// glibc has up to eight arenas per CPU, and shrinks one only from its end. Large manifests are allocated on any thread
/// and freed much later, so every arena would otherwise stay at its peak size.
package enum Heap {
    private static let trimInterval = Duration.seconds(10)
    /// A trim takes milliseconds, so it waits for this much other CPU time; an idle node does not pay for it.
    private static let cpuMicrosecondsPerTrim = 500_000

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

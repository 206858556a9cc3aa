internal import Glibc
internal import Transfer

/// A cache of file digests, keyed by inode, size, mtime and ctime.
package struct FileDigests: Sendable {
    struct Stamp: Hashable, Sendable {
        var device: UInt64
        var inode: UInt64
        var size: Int64
        var modified: SIMD2<Int>
        var changed: SIMD2<Int>

        init(_ status: stat) {
            device = UInt64(status.st_dev)
            inode = UInt64(status.st_ino)
            size = Int64(status.st_size)
            modified = [status.st_mtim.tv_sec, status.st_mtim.tv_nsec]
            changed = [status.st_ctim.tv_sec, status.st_ctim.tv_nsec]
        }

        func hash(into hasher: inout Hasher) { hasher.combine(inode) }
    }

    private var digests: [Stamp: ChunkedContent] = [:]

    /// The files that have no extended attributes; setting one changes the ctime.
    var withoutAttributes: Set<Stamp> = []

    package init() {}

    package var count: Int { digests.count }

    /// Adds the digests of other files.
    package mutating func add(_ others: FileDigests) {
        digests.merge(others.digests) { own, _ in own }
        withoutAttributes.formUnion(others.withoutAttributes)
    }

    /// Blocks until no change of a file can get one of these stamps: for one clock tick, or two seconds at most.
    ///
    /// File times come from the coarse clock, and a ctime without a fraction may be from a file system that has
    /// none. A later ctime, after the clock was set back, is not waited for.
    package func waitUntilSettled() {
        func now() -> (Int, Int) {
            var time = timespec()
            clock_gettime(CLOCK_REALTIME_COARSE, &time)
            return (time.tv_sec, time.tv_nsec)
        }
        let horizon = now().0 + 1
        let ends = digests.keys.lazy.map { ($0.changed[0], $0.changed[1] == 0 ? 999_999_999 : $0.changed[1]) }
        guard let last = ends.filter({ $0.0 <= horizon }).max(by: <) else { return }
        var interval = timespec(tv_sec: 0, tv_nsec: 500_000)
        while now() <= last, now().0 >= horizon - 1 { nanosleep(&interval, nil) }
    }

    subscript(stamp: Stamp) -> ChunkedContent? {
        get { digests[stamp] }
        set { digests[stamp] = newValue }
    }
}

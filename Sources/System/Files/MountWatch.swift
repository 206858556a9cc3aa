internal import Glibc
internal import Synchronization

/// Tells when a file system has shut down, with inotify's `IN_UNMOUNT`.
///
/// That can be long after its unmount, because descriptors and the mounts of other namespaces keep it readable.
package struct MountWatch: Sendable {
    /// One inotify instance for the process, because Linux limits a user to 128.
    private struct Instance {
        var queue: FileDescriptor?
        var active: Set<Int32> = []

        /// A watch whose event is lost stays active.
        mutating func update() {
            guard let queue else { return }
            // These events have no names.
            var event = inotify_event()
            while read(queue.number, &event, MemoryLayout<inotify_event>.size) > 0 {
                if event.mask & UInt32(IN_UNMOUNT) != 0 { active.remove(event.wd) }
            }
        }

        mutating func add(_ path: String) throws(SystemError) -> Int32 {
            update()
            let number = queue?.number ?? inotify_init1(O_NONBLOCK | O_CLOEXEC)
            guard number >= 0 else { throw SystemError("inotify_init1", code: errno) }
            queue = queue ?? FileDescriptor(number)
            // A watch needs some event, and a root directory is never deleted.
            let watch = inotify_add_watch(number, path, UInt32(IN_DELETE_SELF))
            // ENOSPC means the limit of watches, not a full disk.
            guard watch >= 0 else {
                throw SystemError("inotify_add_watch", path, code: errno == ENOSPC ? EMFILE : errno)
            }
            active.insert(watch)
            return watch
        }
    }

    private static let instance = Mutex(Instance())

    private let number: Int32

    /// Watches the file system whose root directory is `path`.
    ///
    /// - Throws: `SystemError` with `EMFILE` at a limit of `fs.inotify`.
    package init(_ path: String) throws(SystemError) {
        number = try Self.instance.withLock { instance throws(SystemError) in try instance.add(path) }
    }

    /// Whether no process can reach the file system any more.
    package var hasEnded: Bool {
        Self.instance.withLock { instance in
            instance.update()
            return !instance.active.contains(number)
        }
    }
}

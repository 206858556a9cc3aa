internal import CLinux
internal import Glibc

/// Reports the opening of files, and blocks each open until it is allowed (fanotify(7)).
///
/// It needs CAP_SYS_ADMIN. The kernel allows all waiting opens when the process ends.
package struct Fanotify: Sendable {
    package struct Mask: OptionSet, Sendable {
        package static let open = Self(rawValue: UInt64(FAN_OPEN_PERM))
        /// For a directory: the events of the files in it.
        package static let children = Self(rawValue: UInt64(FAN_EVENT_ON_CHILD))

        package let rawValue: UInt64

        package init(rawValue: UInt64) { self.rawValue = rawValue }
    }

    package struct Event: Sendable {
        /// The file, open for reading; this descriptor causes no events.
        package let file: FileDescriptor
        /// It waits for `allow`.
        package let thread: Int32
    }

    private let group: FileDescriptor

    package init() throws(SystemError) {
        let flags = FAN_CLASS_CONTENT | FAN_CLOEXEC | FAN_REPORT_TID | FAN_UNLIMITED_MARKS
        let result = fanotify_init(UInt32(flags), UInt32(O_RDONLY | O_CLOEXEC | O_NONBLOCK))
        group = try .checked(result < 0 ? -errno : result, "fanotify_init", "")
    }

    /// Adds events of a file; its inode stays in memory until they are removed or it is deleted.
    package func add(_ mask: Mask, to file: FileDescriptor) throws(SystemError) {
        defer { withExtendedLifetime(file) {} }
        let result = fanotify_mark(group.number, UInt32(FAN_MARK_ADD), mask.rawValue, file.number, nil)
        try SystemError.check(result, "fanotify_mark")
    }

    /// Removes those of the events that a file has.
    package func remove(_ mask: Mask, from file: FileDescriptor) {
        defer { withExtendedLifetime(file) {} }
        fanotify_mark(group.number, UInt32(FAN_MARK_REMOVE), mask.rawValue, file.number, nil)
    }

    /// Blocks until the next event.
    ///
    /// - Throws: if the event is lost, such as without free descriptors; a waiting open then fails with EPERM.
    package func next() throws(SystemError) -> Event {
        var event = fanotify_event_metadata()
        while read(group.number, &event, MemoryLayout<fanotify_event_metadata>.size) < 0 {
            guard errno == EINTR else { throw SystemError("read fanotify", code: errno) }
        }
        guard event.fd >= 0 else { throw SystemError("read fanotify", code: EOVERFLOW) }
        return Event(file: FileDescriptor(event.fd), thread: event.pid)
    }

    /// Lets the open of `event` continue.
    package func allow(_ event: Event) {
        defer { withExtendedLifetime(event) {} }
        var response = fanotify_response(fd: event.file.number, response: UInt32(FAN_ALLOW))
        // This fails only if the thread has been killed.
        _ = write(group.number, &response, MemoryLayout<fanotify_response>.size)
    }
}

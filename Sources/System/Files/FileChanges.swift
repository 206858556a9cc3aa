internal import CLinux
internal import Glibc

/// Queues which threads have changed or closed certain files, without blocking them (fanotify(7)).
///
/// Unlike `Fanotify`, it reports changes of metadata. Linux queues such an event before the next change can begin.
package struct FileChanges: Sendable {
    /// Identifies a file on its file system (name_to_handle_at(2)).
    package typealias Handle = [UInt8]

    /// What one thread has done to one file; Linux merges the events that are in the queue.
    package struct Event: Sendable {
        package let file: Handle
        package let thread: Int32
        fileprivate let mask: UInt64

        /// Whether the content, the metadata or the link count has changed.
        package var isChange: Bool { mask & UInt64(FAN_ATTRIB | FAN_MODIFY) != 0 }
        package var isClose: Bool { mask & UInt64(FAN_CLOSE_WRITE | FAN_CLOSE_NOWRITE) != 0 }
        /// Whether a descriptor that was open for writing has been closed.
        package var isWriteClose: Bool { mask & UInt64(FAN_CLOSE_WRITE) != 0 }
    }

    private static let mask = UInt64(FAN_ATTRIB | FAN_MODIFY | FAN_CLOSE_WRITE | FAN_CLOSE_NOWRITE)
    /// `struct file_handle` with MAX_HANDLE_SZ bytes.
    private static let handleBytesMax = 136
    /// The offset of the handle in an event: after its metadata, the record's header, and the file system's ID.
    private static let handleOffset = MemoryLayout<fanotify_event_metadata>.size + 12
    private static let bufferBytes = 16 << 10
    /// Linux's default for the length of the queue.
    private static let eventsMax = 16_384

    private let group: FileDescriptor

    /// The ID of the calling thread, as events have it.
    package static var currentThread: Int32 { linux_gettid() }

    package init() throws(SystemError) {
        let flags = FAN_CLASS_NOTIF | FAN_CLOEXEC | FAN_NONBLOCK | FAN_REPORT_FID | FAN_REPORT_TID | FAN_UNLIMITED_MARKS
        let result = fanotify_init(UInt32(flags), UInt32(O_RDONLY))
        group = try .checked(result < 0 ? -errno : result, "fanotify_init", "")
    }

    /// Returns the handle that the events of a file have.
    package static func handle(of file: FileDescriptor) throws(SystemError) -> Handle {
        defer { withExtendedLifetime(file) {} }
        var handle = Handle(repeating: 0, count: handleBytesMax)
        let count = linux_file_handle(file.number, &handle, handleBytesMax)
        try SystemError.check(count, "name_to_handle_at")
        return Handle(handle.prefix(Int(count)))
    }

    /// Reports the events of a file until `unwatch`, or until it is deleted.
    package func watch(_ file: FileDescriptor) throws(SystemError) {
        defer { withExtendedLifetime(file) {} }
        let result = fanotify_mark(group.number, UInt32(FAN_MARK_ADD), Self.mask, file.number, nil)
        try SystemError.check(result, "fanotify_mark")
    }

    /// Does nothing for a file that is not watched.
    package func unwatch(_ file: FileDescriptor) {
        defer { withExtendedLifetime(file) {} }
        fanotify_mark(group.number, UInt32(FAN_MARK_REMOVE), Self.mask, file.number, nil)
    }

    /// Removes and returns the queued events; nil if some may be missing, as after an overflow.
    package func take() -> [Event]? {
        var events: [Event] = []
        return withUnsafeTemporaryAllocation(byteCount: Self.bufferBytes, alignment: 8) { buffer in
            while events.count <= Self.eventsMax {
                let count = read(group.number, buffer.baseAddress, buffer.count)
                guard count > 0 else { return errno == EAGAIN ? events : nil }
                var start = 0
                while start < count {
                    let event = buffer.loadUnaligned(fromByteOffset: start, as: fanotify_event_metadata.self)
                    guard event.event_len > Self.handleOffset else { return nil }
                    let handle = start + Self.handleOffset
                    let length = 8 + Int(buffer.loadUnaligned(fromByteOffset: handle, as: UInt32.self))
                    let file = Handle(buffer[handle..<handle + length])
                    events.append(Event(file: file, thread: event.pid, mask: event.mask))
                    start += Int(event.event_len)
                }
            }
            return nil
        }
    }
}

internal import Dispatch
internal import Files
internal import Glibc
internal import Synchronization

/// Keeps a file's modification time when overlayfs copies up its content.
///
/// With metacopy, `chmod` copies up only the metadata. A later open for writing copies the content, which sets the time
/// even if the program writes nothing. overlayfs opens the upper file three times, and the step waits at each:
///
/// 1. to create it in the work directory, from when on it is watched;
/// 2. to copy the content, before which its time is saved;
/// 3. for the program, before which the time is restored. Linux 6.1 does not report this one.
///
/// Reads and new files cause no events. Decision 023 has the alternatives.
struct CopyUpMonitor: Sendable {
    /// The copies in progress, by device and inode number.
    private typealias Copies = [SIMD2<UInt64>: (thread: Int32, before: stat)]

    /// One for the process, because Linux limits a user to 128 fanotify groups.
    static let shared = Result { try CopyUpMonitor() }
    private static let lastFailure = Mutex<(time: ContinuousClock.Instant, text: String)?>(nil)

    private let events: Fanotify
    /// Setting a time waits for a freeze of the file system, which waits for the copy-ups that have begun.
    private let restoring = DispatchQueue(label: "copy-up times")

    private init() throws {
        events = try Fanotify()
        DispatchQueue(label: "copy-up events").async { [self] in run() }
    }

    /// Watches the overlay that is mounted with `workDirectory`, until its files are deleted.
    func watch(_ workDirectory: String) throws(SystemError) {
        try events.add([.open, .children], to: .open(workDirectory + "/work", O_RDONLY | O_DIRECTORY))
    }

    /// Describes the last event since `start` that was not handled; any step may have seen an error or a wrong time.
    static func failure(since start: ContinuousClock.Instant) -> String? {
        lastFailure.withLock(\.self).flatMap { $0.time >= start ? $0.text : nil }
    }

    private func run() {
        var copies = Copies()
        while true { Self.recordingFailure { try handle(events.next(), &copies) } }
    }

    private func handle(_ event: Fanotify.Event, _ copies: inout Copies) {
        let (file, status) = (event.file, event.file.status ?? stat())
        let inode = SIMD2(UInt64(status.st_dev), UInt64(status.st_ino))
        let isMetacopy = ExtendedAttributes.has(LayerAttributes.metacopyName.cString, value: [], on: file)
        if event.mask != .open {
            // The system call has ended without a third open: it was truncate(2), or the copy was interrupted.
            guard copies[inode]?.thread == event.thread, let copy = copies.removeValue(forKey: inode) else { return }
            if isMetacopy, event.mask.contains(.closeWrite) { Self.restore(copy.before, of: file) }
        } else if isMetacopy || status.st_nlink == 0 && status.st_size == 0 {
            copies[inode] = isMetacopy ? (event.thread, status) : nil
            Self.recordingFailure { try events.add(isMetacopy ? .close : .open, to: file) }
            events.allow(event)
        } else {
            let before = copies.removeValue(forKey: inode)?.before
            // Concurrent opens queue behind this one, so nothing is written before the time is restored.
            restoring.async {
                if let before { Self.restore(before, of: file) }
                events.remove([.open, .close], from: file)
                events.allow(event)
            }
        }
    }

    private static func restore(_ before: stat, of file: FileDescriptor) {
        defer { withExtendedLifetime(file) {} }
        recordingFailure {
            try SystemError.check(futimens(file.number, [.omit, before.st_mtim]), "futimens")
            // Another process may call truncate(2) at any time, which causes no event.
            if file.status?.st_size != before.st_size { try SystemError.check(futimens(file.number, nil), "futimens") }
        }
    }

    private static func recordingFailure(_ body: () throws -> Void) {
        do { try body() } catch { lastFailure.withLock { $0 = (.now, "\(error)") } }
    }
}

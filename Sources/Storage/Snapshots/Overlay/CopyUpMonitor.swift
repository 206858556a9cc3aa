internal import Dispatch
internal import Files
internal import Glibc
internal import Synchronization
internal import Transfer

/// Keeps a file's modification time when overlayfs copies up its content.
///
/// With metacopy, `chmod` copies up only the metadata. A later open for writing copies the content, which sets the time
/// even if the program writes nothing. overlayfs opens the upper file three times, and the step waits at each:
///
/// 1. to create it in the work directory, from when on it is watched;
/// 2. to copy the content, before which its time is saved;
/// 3. for the program, before which the time is restored. Linux 6.1 does not report this one.
///
/// If the third open does not come, or another thread changes the file before it, the right time is unknown. The file
/// then keeps a `Mark`, which `check` finds. Reads and new files cause no events. Decision 023 has the alternatives.
final class CopyUpMonitor: Sendable {
    /// The size and time of a file before its copy, in an attribute that overlayfs hides from the step.
    private struct Mark {
        static let name = Array("trusted.overlay.copying".utf8)

        /// Empty once the time is known to be lost.
        var value: [UInt8] = []

        init(value: [UInt8] = []) { self.value = value }

        init(_ status: stat) {
            value = [status.st_size, status.st_mtim.tv_sec, status.st_mtim.tv_nsec].withUnsafeBytes { Array($0) }
        }

        init?(of file: FileDescriptor) {
            guard let value = ExtendedAttributes.value(of: Self.name.cString, on: file) else { return nil }
            self.value = value
        }

        /// A step can fill a file's space for attributes, which must not affect other steps.
        func set(on file: FileDescriptor) {
            try? ExtendedAttributes.set(Self.name.cString, to: value, on: file, shown: "")
        }

        /// Whether the file may have the time of its copy; a change of its size has set the time again.
        func isUnresolved(for status: stat) -> Bool {
            let now = Mark(status).value
            return value.isEmpty || value != now && value.starts(with: now.prefix(MemoryLayout<off_t>.size))
        }
    }

    private struct Copy {
        let thread: Int32
        let before: stat
        let isRepeated: Bool
        /// Whether its system call has ended without the third open, as after a signal; a later one may repeat it.
        var isInterrupted = false
    }

    private struct State {
        /// The copies that have begun, and that nothing has disturbed.
        var copies: [FileChanges.Handle: Copy] = [:]
        /// When a copy was last disturbed.
        var disturbed: ContinuousClock.Instant?
    }

    /// One for the process, because Linux limits a user to 128 fanotify groups.
    static let shared = Result { try CopyUpMonitor() }

    private let opens: Fanotify
    private let changes: FileChanges
    private let state = Mutex(State())
    private let lastFailure = Mutex<(time: ContinuousClock.Instant, text: String)?>(nil)
    /// Changing a file waits for a freeze of the file system, which waits for the copy-ups that have begun.
    private let changing = DispatchQueue(label: "copy-up times")

    private init() throws {
        (opens, changes) = (try Fanotify(), try FileChanges())
        DispatchQueue(label: "copy-up events").async { [self] in
            while true { recordingFailure { try handle(opens.next()) } }
        }
    }

    /// Watches the overlay that is mounted with `workDirectory`, until its files are deleted.
    func watch(_ workDirectory: String) throws(SystemError) {
        try opens.add([.open, .children], to: .open(workDirectory + "/work", O_RDONLY | O_DIRECTORY))
    }

    /// Checks the files of an overlay that was mounted at `start`, and that nothing writes to any more.
    ///
    /// - Throws: `SnapshotError.needsCopies` if one may have a wrong time.
    func check(_ upperDirectory: String, since start: ContinuousClock.Instant) throws(SnapshotError) {
        // A lost event does not tell whose open has failed.
        if let failure = lastFailure.withLock(\.self), failure.time >= start { throw Self.error(failure.text) }
        let disturbed = state.withLock { state in
            update(&state)
            return state.copies.isEmpty ? state.disturbed : .now
        }
        guard let disturbed, disturbed >= start else { return }
        let root = try FileDescriptor.directory(upperDirectory)
        var scanner = TreeScanner(form: .overlayUpper)
        var found: [UInt8]?
        scanner.filter = { path, isDirectory in
            if !isDirectory, found == nil, Self.hasUnresolvedMark(path, in: root) { found = path }
            return isDirectory
        }
        do { try scanner.scan(root) } catch { throw Self.error("\(error)") }
        if let found { throw Self.error("the modification time of \(display(found)) is unknown") }
    }

    private static func error(_ why: String) -> SnapshotError {
        .needsCopies("an overlayfs copy-up was disturbed (\(why))")
    }

    private static func hasUnresolvedMark(_ path: [UInt8], in root: FileDescriptor) -> Bool {
        do throws(SnapshotError) {
            let entry = try root.entry(beneath: path)
            guard let mark = try LayerAttributes.read(entry).first(where: { $0.name == Mark.name }) else {
                return false
            }
            return Mark(value: mark.value).isUnresolved(for: try entry.status())
        } catch {
            return true
        }
    }

    private func handle(_ event: Fanotify.Event) {
        let (file, status) = (event.file, event.file.status ?? stat())
        if status.st_nlink == 0, status.st_size == 0 {
            recordingFailure { try opens.add(.open, to: file) }
            return opens.allow(event)
        }
        // Concurrent opens queue behind this one, so nothing is written before the time is restored.
        changing.async { [self] in
            recordingFailure {
                let isMetacopy = ExtendedAttributes.has(LayerAttributes.metacopyName.cString, value: [], on: file)
                try state.withLock { try isMetacopy ? begin(event, &$0) : end(file, &$0) }
            }
            opens.allow(event)
        }
    }

    /// Handles an open of a metacopy file, which can also be for `fsync`, an `ioctl`, or the scan of a commit.
    private func begin(_ event: Fanotify.Event, _ state: inout State) throws {
        let (file, handle) = (event.file, try FileChanges.handle(of: event.file))
        // overlayfs does not open an empty file to copy it.
        guard file.status?.st_size != 0 else { return }
        try changes.watch(file)
        update(&state)
        let (earlier, status) = (state.copies.removeValue(forKey: handle), file.status ?? stat())
        guard earlier?.isInterrupted ?? (Mark(of: file)?.isUnresolved(for: status) != true) else {
            state.disturbed = .now
            return Mark().set(on: file)
        }
        let before = earlier?.before ?? status
        state.copies[handle] = Copy(thread: event.thread, before: before, isRepeated: earlier != nil)
        Mark(before).set(on: file)
        update(&state)
    }

    /// Handles the first open of a file that has its content.
    private func end(_ file: FileDescriptor, _ state: inout State) throws {
        defer {
            opens.remove(.open, from: file)
            changes.unwatch(file)
        }
        let handle = try FileChanges.handle(of: file)
        update(&state)
        let mark = Mark(of: file)
        var isResolved = mark?.isUnresolved(for: file.status ?? stat()) != true
        if let copy = state.copies[handle], !copy.isInterrupted {
            try SystemError.check(futimens(file.number, [.omit, copy.before.st_mtim]), "futimens")
            update(&state)
            // The copy may be for truncate(2), whose close has yet to come.
            isResolved = state.copies[handle]?.isInterrupted == false && file.status?.st_size == copy.before.st_size
        }
        state.copies[handle] = nil
        guard isResolved else {
            state.disturbed = .now
            return Mark().set(on: file)
        }
        // A second open finds no mark, and must not wait for the writes of the first.
        if mark != nil { ExtendedAttributes.remove(Mark.name.cString, on: file) }
    }

    /// Applies the queued events; the kernel closes the file of a copy when its system call ends.
    private func update(_ state: inout State) {
        guard let events = changes.take() else { return state = State(disturbed: .now) }
        let own = FileChanges.currentThread
        for event in events where event.isClose || event.thread != own {
            guard let copy = state.copies[event.file] else { continue }
            if event.thread != copy.thread || event.isChange && (event.isClose || copy.isInterrupted) {
                (state.copies[event.file], state.disturbed) = (nil, .now)
            } else if event.isWriteClose {
                state.copies[event.file]?.isInterrupted = true
            } else if event.isClose {
                // It was no copy, but an earlier one may have been interrupted.
                if copy.isRepeated { state.disturbed = .now }
                state.copies[event.file] = nil
            }
        }
    }

    private func recordingFailure(_ body: () throws -> Void) {
        do { try body() } catch { lastFailure.withLock { $0 = (.now, "\(error)") } }
    }
}

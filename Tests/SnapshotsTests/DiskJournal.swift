internal import ContentStore
internal import Files
internal import Glibc
internal import Synchronization
internal import Transfer

@testable internal import Snapshots

/// Records the system calls that make data durable, and reports states that a power failure must not leave.
///
/// A name may reach the disk at any time after its rename, but content only through fsync or syncfs. So when a name
/// appears, its content must be on disk, or a marker must say that it is not.
final class DiskJournal: Sendable {
    private struct State {
        /// The change time of each file at its last fsync or syncfs, by inode.
        var synced: [ino_t: [Int]] = [:]
        /// The names in each directory at its last fsync or syncfs, by inode.
        var listed: [ino_t: Set<String>] = [:]
        /// The new names that are not known to be on disk, by directory.
        var unsafeNames: [String: Set<String>] = [:]
        /// The layers that were published with a marker and not yet covered by a syncfs.
        var marked: Set<String> = []
        var violations: [String] = []
        var renames = 0
        var marksTaken = 0
    }

    private let state = Mutex(State())

    var violations: [String] { state.withLock { $0.violations } }
    var renames: Int { state.withLock { $0.renames } }
    /// The number of markers that were removed.
    var marksTaken: Int { state.withLock { $0.marksTaken } }
    /// The names that a power failure could still lose.
    var unsafeNames: Set<String> { state.withLock { $0.unsafeNames.values.reduce(into: []) { $0.formUnion($1) } } }

    var calls: DiskCalls {
        var calls = DiskCalls.system
        let system = DiskCalls.system
        calls.sync = { descriptor in
            let result = system.sync(descriptor)
            self.state.withLock { Self.noteSync(descriptor, &$0) }
            return result
        }
        calls.syncFileSystem = { descriptor in
            // Record the state before the sync, which may miss concurrent changes. The kernel's change times cannot be
            // compared with a clock, because some are finer than its tick.
            let paths = Self.all(below: Self.directory(of: descriptor))
            var whole = State()
            for path in paths { Self.note(path, &whole) }
            let appeared = self.state.withLock { $0.marked }
            let result = system.syncFileSystem(descriptor)
            self.state.withLock { state in
                state.synced.merge(whole.synced) { $1 }
                state.listed.merge(whole.listed) { $1 }
                state.unsafeNames = [:]
                state.marked.subtract(appeared)
            }
            return result
        }
        calls.rename = { from, to in
            self.state.withLock { Self.noteRename(from, to, &$0) }
            return system.rename(from, to)
        }
        calls.unlink = { path in
            self.state.withLock { state in
                state.marksTaken += 1
                if state.marked.contains(Self.parent(path)) {
                    state.violations.append("\(path) is taken away too early")
                }
            }
            return system.unlink(path)
        }
        return calls
    }

    private static func parent(_ path: String) -> String {
        String(path[..<(path.lastIndex(of: "/") ?? path.startIndex)])
    }

    private static func changed(_ status: stat) -> [Int] { [status.st_ctim.tv_sec, status.st_ctim.tv_nsec] }

    private static func noteSync(_ descriptor: Int32, _ state: inout State) {
        var status = stat()
        guard fstat(descriptor, &status) == 0 else { return }
        state.synced[status.st_ino] = changed(status)
        guard status.st_mode & S_IFMT == S_IFDIR else { return }
        let path = path(of: descriptor)
        state.listed[status.st_ino] = Set(entries(of: path))
        state.unsafeNames[path] = nil
    }

    private static func note(_ path: String, _ state: inout State) {
        var status = stat()
        guard lstat(path, &status) == 0 else { return }
        state.synced[status.st_ino] = changed(status)
        if status.st_mode & S_IFMT == S_IFDIR { state.listed[status.st_ino] = Set(entries(of: path)) }
    }

    static func path(of descriptor: Int32) -> String {
        String(decoding: link("/proc/self/fd/\(descriptor)"), as: UTF8.self)
    }

    /// Returns the directory that a descriptor refers to, or that contains its file.
    private static func directory(of descriptor: Int32) -> String {
        var status = stat()
        let path = path(of: descriptor)
        return fstat(descriptor, &status) == 0 && status.st_mode & S_IFMT == S_IFDIR ? path : parent(path)
    }

    private static func noteRename(_ from: String, _ to: String, _ state: inout State) {
        state.renames += 1
        var status = stat()
        guard lstat(from, &status) == 0 else { return }
        state.unsafeNames[parent(to), default: []].insert(to)
        if state.listed[status.st_ino]?.contains("unsynced") == true, isSynced(from + "/unsynced", state) {
            state.marked.insert(to)
            return
        }
        for path in all(below: from) + storedFiles(of: from, movingTo: to)
        where !path.hasSuffix("/chunks") && !isSynced(path, state) {
            state.violations.append("\(to) appears, and \(path) is not on the disk")
        }
    }

    /// The content of a layer's files, and the directories that name it.
    private static func storedFiles(of layer: String, movingTo target: String) -> [String] {
        guard let manifest = try? LayerManifest(decoding: readFile(layer + "/manifest") ?? []),
            let store = try? FileStore(root: parent(parent(target)), disk: .system)
        else { return [] }
        if let own = entries(of: store.unpackedPath).first(where: { $0.hasPrefix(target.suffix(64)) }) {
            return all(below: store.unpackedPath + "/" + own) + [store.unpackedPath]
        }
        return store.keys(of: manifest).flatMap { [store.path(of: $0), parent(store.path(of: $0))] }
    }

    /// Whether the current state of a file or directory is on disk.
    private static func isSynced(_ path: String, _ state: State) -> Bool {
        var status = stat()
        guard lstat(path, &status) == 0 else { return false }
        let kind = status.st_mode & S_IFMT
        // Entries without content become durable with their directory.
        guard kind == S_IFREG || kind == S_IFDIR else { return true }
        if kind == S_IFDIR { return state.listed[status.st_ino] == Set(entries(of: path)) }
        return state.synced[status.st_ino] == changed(status)
    }

    private static func all(below path: String) -> [String] {
        var status = stat()
        guard lstat(path, &status) == 0, status.st_mode & S_IFMT == S_IFDIR else { return [path] }
        return [path] + entries(of: path).flatMap { all(below: path + "/" + $0) }
    }

    private static func entries(of path: String) -> [String] {
        guard let directory = try? FileDescriptor.directory(path) else { return [] }
        return ((try? directory.names(path)) ?? []).map { String(decoding: $0, as: UTF8.self) }
    }

    private static func link(_ path: String) -> [UInt8] {
        var buffer = [CChar](repeating: 0, count: Int(PATH_MAX))
        let count = readlink(path, &buffer, buffer.count)
        return buffer.prefix(max(0, count)).map { UInt8(bitPattern: $0) }
    }
}

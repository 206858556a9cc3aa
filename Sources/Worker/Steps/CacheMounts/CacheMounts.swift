internal import Files
internal import Glibc
internal import LLB
internal import OCI
internal import Synchronization
internal import Tasks

/// Manages the persistent directories that steps share by ID (`RUN --mount=type=cache`).
///
/// An ID has one directory, plus further ones for concurrent `private` users and after a conflict. The initial content is part of the key,
/// so steps with different initial content never share a directory.
final class CacheMounts: Sendable {
    /// A directory that a step may use until it releases it.
    struct Lease: Sendable {
        let path: String
        fileprivate let key: String
        fileprivate let index: Int
        fileprivate var synchronizer: (any CacheMountSynchronizer)?
    }

    private enum Use {
        case shared(Int)
        case exclusive
    }

    /// The directories of one key.
    private struct Volume {
        /// Directories in use, by number.
        var uses: [Int: Use] = [:]
        /// The directories in use that get no further users.
        var closed: Set<Int> = []
        /// The lowest current directory number; lower numbers were discarded and are never reused.
        var first = 0
        var last = -1
        /// The most recent builds that reset the mount.
        var resets: [String] = []
        /// Fulfilled at the next release or reset.
        var waiters: [Promise<Void>] = []
    }

    private struct State {
        var volumes: [String: Volume] = [:]
        /// The user counts of directories that were discarded while in use, by path; the last user removes the
        /// directory.
        var retired: [String: Int] = [:]
        /// The directories that are being populated, by path.
        var fillings: [String: Filling] = [:]
    }

    /// A lock that lets one step populate a new directory while the others wait.
    private final class Filling: Sendable { let lock = Mutex(()) }

    private let root: String
    private let hasStateFiles: Bool
    private let state: Mutex<State>

    /// The prefix of temporary directories, which are removed at the next start.
    static let unfinishedPrefix = "new-"
    /// The prefix of an empty file with the attributes of a directory.
    static let statePrefix = "state-"
    /// The prefix of an empty marker file for a directory that was discarded while in use.
    private static let retiredPrefix = "retired-"
    /// The number of resets remembered; with more concurrent `--no-cache` builds, one of them may reset a mount twice.
    private static let resetsMax = 64

    /// Opens the directories; only a rootless node needs state files, because it cannot use `trusted.*` attributes.
    init(root: String, hasStateFiles: Bool = UserNamespace.current != nil) throws(SystemError) {
        self.root = root
        self.hasStateFiles = hasStateFiles
        guard mkdir(root, 0o700) == 0 || errno == EEXIST else { throw SystemError("mkdir", root, code: errno) }
        var names = Set(DirectoryListing.names(root) ?? [])
        for name in names where name.hasPrefix(Self.unfinishedPrefix) || name.hasPrefix(Self.retiredPrefix) {
            let retired = String(name.dropFirst(Self.retiredPrefix.count))
            if name.hasPrefix(Self.retiredPrefix), names.remove(retired) != nil {
                FileTree.remove("\(root)/\(retired)")
            }
            names.remove(name)
            FileTree.remove("\(root)/\(name)")
        }
        for name in names where name.hasPrefix(Self.statePrefix) {
            names.remove(name)
            if !names.contains(String(name.dropFirst(Self.statePrefix.count))) { unlink("\(root)/\(name)") }
        }
        var state = State()
        for name in names {
            let parts = name.split(separator: "-")
            guard parts.count == 2, let number = Int(parts[1]) else { continue }
            CacheMountDirectory(root: root, name: name, hasStateFile: hasStateFiles).addMissingStateFile()
            let key = String(parts[0])
            var volume = state.volumes[key] ?? Volume(first: number)
            volume.first = min(volume.first, number)
            volume.last = max(volume.last, number)
            state.volumes[key] = volume
        }
        self.state = Mutex(state)
    }

    /// Returns the key of a mount in the root scope; `initial` identifies the snapshot with its initial content.
    static func key(of mount: Pb_Mount, initial: String?) -> Digest {
        let origin = initial.map { "\($0) \(mount.selector)" } ?? ""
        return Digest.of(Array("\(mount.cacheOpt.id)\0\(origin)".utf8))
    }

    func directory(at path: String) -> CacheMountDirectory {
        CacheMountDirectory(root: root, name: String(path.dropFirst(root.count + 1)), hasStateFile: hasStateFiles)
    }

    /// Leases a directory, waiting while a `locked` one is in use.
    ///
    /// `build` identifies a `--no-cache` build. Its first request gets a new directory, which later builds keep using.
    /// `synchronizer` is told of the directories that the reset or the release discards.
    func acquire(
        _ key: String, _ sharing: Pb_CacheSharingOpt, resetFor build: String?,
        synchronizer: (any CacheMountSynchronizer)?
    ) async throws -> Lease {
        while true {
            try Task.checkCancellation()
            if let build { reset(key, for: build, synchronizer) }
            let released = Promise<Void>()
            if var lease = take(key, sharing, orNotify: released) {
                lease.synchronizer = synchronizer
                return lease
            }
            try await released.value
        }
    }

    func release(_ lease: Lease) {
        let (waiters, isOver) = state.withLock { state -> ([Promise<Void>], Bool) in
            if let users = state.retired[lease.path] {
                state.retired[lease.path] = users > 1 ? users - 1 : nil
                return ([], users == 1)
            }
            switch state.volumes[lease.key]?.uses[lease.index] {
            case .shared(let count) where count > 1: state.volumes[lease.key]?.uses[lease.index] = .shared(count - 1)
            default:
                state.volumes[lease.key]?.uses[lease.index] = nil
                state.volumes[lease.key]?.closed.remove(lease.index)
            }
            return (exchange(&state.volumes[lease.key, default: Volume()].waiters, with: []), false)
        }
        for waiter in waiters { waiter.fulfil(()) }
        if isOver { discard(lease.path, lease.synchronizer) }
    }

    /// Sends further `shared` users to another directory, until the current users of this one have released it.
    func close(_ directory: CacheMountDirectory) {
        state.withLock { state in
            let key = directory.key
            guard let number = state.volumes[key]?.uses.keys.first(where: { path(key, $0) == directory.path }) else {
                return
            }
            state.volumes[key]?.closed.insert(number)
        }
    }

    /// Atomically creates the leased directory if it is missing; `fill` provides its initial content and owner.
    ///
    /// Blocks while another step is doing so.
    func populate(_ lease: Lease, fill: (_ path: String) throws -> Void) throws {
        let filling = state.withLock { state in
            let filling = state.fillings[lease.path] ?? Filling()
            state.fillings[lease.path] = filling
            return filling
        }
        try filling.lock.withLock { _ in
            if stat.of(lease.path) != nil { return }
            let unfinished = "\(root)/\(Self.unfinishedPrefix)\(lease.key)-\(lease.index)"
            FileTree.remove(unfinished)
            try SystemError.check(mkdir(unfinished, 0o755), "mkdir", unfinished)
            chmod(unfinished, 0o755)
            try fill(unfinished)
            try directory(at: lease.path).create(from: unfinished)
        }
        // Later callers find the directory and need no lock.
        state.withLock { $0.fillings[lease.path] = nil }
    }

    // MARK: Resets

    private func reset(_ key: String, for build: String, _ synchronizer: (any CacheMountSynchronizer)?) {
        let (free, waiters) = state.withLock { state -> ([String], [Promise<Void>]) in
            var volume = state.volumes[key] ?? Volume()
            guard !volume.resets.contains(build) else { return ([], []) }
            volume.resets = volume.resets.suffix(Self.resetsMax - 1) + [build]
            var free: [String] = []
            for number in volume.first..<max(volume.first, volume.last + 1) {
                let path = path(key, number)
                switch volume.uses[number] {
                case nil: free.append(path)
                case .shared(let users): state.retired[path] = users
                case .exclusive: state.retired[path] = 1
                }
                if volume.uses[number] != nil { mark(path) }
            }
            (volume.uses, volume.closed) = ([:], [])
            volume.first = volume.last + 1
            let waiters = exchange(&volume.waiters, with: [])
            state.volumes[key] = volume
            return (free, waiters)
        }
        for path in free { discard(path, synchronizer) }
        for waiter in waiters { waiter.fulfil(()) }
    }

    /// Marks a directory as discarded, so that it is not reused after a crash.
    private func mark(_ path: String) { try? RunDirectory.write([], to: marker(of: path)) }

    private func marker(of path: String) -> String { "\(root)/\(Self.retiredPrefix)\(path.dropFirst(root.count + 1))" }

    private func discard(_ path: String, _ synchronizer: (any CacheMountSynchronizer)?) {
        synchronizer?.forget(directory(at: path))
        // Remove it atomically: a crash must not leave a partial directory under its name.
        if (try? directory(at: path).remove()) == nil { FileTree.remove(path) }
        unlink(marker(of: path))
    }

    // MARK: Leases

    private func take(_ key: String, _ sharing: Pb_CacheSharingOpt, orNotify waiter: Promise<Void>) -> Lease? {
        state.withLock { state in
            var volume = state.volumes[key] ?? Volume()
            guard let (number, use) = Self.choose(volume, sharing) else {
                state.volumes[key]?.waiters.append(waiter)
                return nil
            }
            volume.uses[number] = use
            volume.last = max(volume.last, number)
            state.volumes[key] = volume
            return Lease(path: path(key, number), key: key, index: number)
        }
    }

    /// Returns the directory number to use and its new state, or nil if the step must wait.
    private static func choose(_ volume: Volume, _ sharing: Pb_CacheSharingOpt) -> (Int, Use)? {
        if sharing == .locked { return volume.uses.isEmpty ? (volume.first, .exclusive) : nil }
        // Concurrent `shared` users get the same directory, even if a lower number has become free.
        for case (let number, .shared(let count)) in volume.uses
        where sharing == .shared && !volume.closed.contains(number) {
            return (number, .shared(count + 1))
        }
        let free = (volume.first...(volume.first + volume.uses.count)).first { volume.uses[$0] == nil }
        return free.map { ($0, sharing == .shared ? .shared(1) : .exclusive) }
    }

    private func path(_ key: String, _ number: Int) -> String { "\(root)/\(key)-\(number)" }
}

/// Support for `du` and `prune`.
extension CacheMounts {
    /// Returns the existing directories, and whether each is in use.
    func existingDirectories() -> [(directory: CacheMountDirectory, isInUse: Bool)] {
        let names = (DirectoryListing.names(root) ?? []).filter {
            ![Self.unfinishedPrefix, Self.retiredPrefix, Self.statePrefix].contains(where: $0.hasPrefix)
        }
        let inUse = state.withLock { pathsInUse($0) }
        return names.sorted().map { directory(at: "\(root)/\($0)") }.map { ($0, inUse.contains($0.path)) }
    }

    /// Removes a directory unless it is in use; returns whether it is gone.
    func remove(_ name: String, synchronizer: any CacheMountSynchronizer) -> Bool {
        let aside = "\(root)/\(Self.unfinishedPrefix)removed-\(name)"
        let directory = directory(at: "\(root)/\(name)")
        let isFree = state.withLock { state in
            // Rename under the lock, so that no step can lease the directory meanwhile.
            guard !pathsInUse(state).contains(directory.path), rename(directory.path, aside) == 0 || errno == ENOENT
            else { return false }
            synchronizer.forget(directory)
            directory.removeStateFile()
            // Scopes come and go, and each has its own keys.
            if let volume = state.volumes[directory.key], volume.first == 0, volume.last == 0, volume.uses.isEmpty {
                state.volumes[directory.key] = nil
            }
            return true
        }
        guard isFree else { return false }
        FileTree.remove(aside)
        synchronizer.removeOrphanedSnapshots()
        return true
    }

    private func pathsInUse(_ state: State) -> Set<String> {
        Set(state.volumes.flatMap { key, volume in volume.uses.keys.map { path(key, $0) } }).union(state.retired.keys)
    }
}

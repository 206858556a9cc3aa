internal import Files
internal import Glibc
internal import LLB
internal import OCI
internal import Synchronization

/// Persistent directories that steps share by name (`RUN --mount=type=cache`).
///
/// A name has one directory, and further ones while PRIVATE users need them at the same time. Content that it starts
/// with is part of the name, so that two steps with other initial content never meet.
final class CacheMounts: Sendable {
    /// What a step wants to have of one name.
    struct Request: Sendable {
        /// For people.
        var id: String
        var sharing: Pb_CacheSharingOpt
        /// Equal for equal names with equal initial content; steps that take several do it in the order of the keys, so
        /// that no two of them wait for each other.
        let key: String

        /// `initial` names the tree that the content comes from.
        init(_ option: Pb_CacheOpt, initial: String?, selector: String) {
            id = option.id
            sharing = option.sharing
            let origin = initial.map { "\($0) \(selector)" } ?? ""
            key = Digest.of(Array("\(id)\0\(origin)".utf8)).hex
        }

        /// One request for both: a step that mounts a name twice gets it once, and as strictly as any mount says.
        mutating func merge(_ other: Request) {
            for sharing in [Pb_CacheSharingOpt.private, .locked] where other.sharing == sharing {
                if self.sharing != .locked { self.sharing = sharing }
            }
        }
    }

    /// A directory that a step may use until it releases it.
    struct Lease: Sendable {
        let path: String
        fileprivate let key: String
        fileprivate let index: Int
    }

    private enum Use {
        case shared(Int)
        case exclusive
    }

    /// The directories of one name.
    private struct Volume {
        /// Directories in use, by number.
        var uses: [Int: Use] = [:]
        /// Numbers below it were given up, and never come again.
        var first = 0
        var last = -1
        /// Builds that began it anew, the latest ones.
        var resets: [String] = []
    }

    private struct State {
        var volumes: [String: Volume] = [:]
        /// Given up while they were in use, by path, with the number of their users: removed with the last one.
        var retired: [String: Int] = [:]
        /// Being made, by path.
        var fillings: [String: Filling] = [:]
        var waiters: [Int: (key: String, resume: CheckedContinuation<Void, any Error>)] = [:]
        /// Cancelled before they began to wait.
        var cancelled: Set<Int> = []
        var nextWaiter = 0
    }

    /// Lets one step fill a new directory while the others wait for it.
    private final class Filling: Sendable { let lock = Mutex(()) }

    private let root: String
    private let state: Mutex<State>
    private let storedSynchronizer = Mutex<(any CacheMountSynchronizer)?>(nil)

    /// Hears of all uses and removals; nil where there are no other nodes to think of.
    var synchronizer: (any CacheMountSynchronizer)? { storedSynchronizer.withLock { $0 } }

    /// Directories whose names begin like this are removed at the next start.
    static let unfinishedPrefix = "new-"
    /// An empty file that names a directory which was given up while steps used it.
    private static let retiredPrefix = "retired-"
    /// More builds at once without the cache than that, and one of them may find a volume that it had begun empty again.
    private static let resetsMax = 64

    init(root: String) throws(SystemError) {
        self.root = root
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
        var state = State()
        for name in names {
            let parts = name.split(separator: "-")
            guard parts.count == 2, let number = Int(parts[1]) else { continue }
            let key = String(parts[0])
            var volume = state.volumes[key] ?? Volume(first: number)
            volume.first = min(volume.first, number)
            volume.last = max(volume.last, number)
            state.volumes[key] = volume
        }
        self.state = Mutex(state)
    }

    func keep(by synchronizer: any CacheMountSynchronizer) { storedSynchronizer.withLock { $0 = synchronizer } }

    func directory(at path: String) -> CacheMountDirectory {
        CacheMountDirectory(root: root, name: String(path.dropFirst(root.count + 1)))
    }

    /// Takes a directory, waiting while a LOCKED one is in use.
    ///
    /// `build` names a build that ignores the cache: the first time that it comes, the directory is a new one, which stays.
    func acquire(_ key: String, _ sharing: Pb_CacheSharingOpt, resetFor build: String?) async throws -> Lease {
        while true {
            try Task.checkCancellation()
            if let build { reset(key, for: build) }
            if let lease = take(key, sharing) { return lease }
            try await waitForRelease(of: key)
        }
    }

    func release(_ lease: Lease) {
        let (resumed, isOver) = state.withLock { state in
            if let users = state.retired[lease.path] {
                state.retired[lease.path] = users > 1 ? users - 1 : nil
                return ([CheckedContinuation<Void, any Error>](), users == 1)
            }
            switch state.volumes[lease.key]?.uses[lease.index] {
            case .shared(let count) where count > 1: state.volumes[lease.key]?.uses[lease.index] = .shared(count - 1)
            default: state.volumes[lease.key]?.uses[lease.index] = nil
            }
            return (Self.takeWaiters(of: lease.key, &state), false)
        }
        for continuation in resumed { continuation.resume() }
        if isOver { discard(lease.path) }
    }

    /// Makes the leased directory if it is new, whole or not at all; `fill` gives it its first content and owner.
    ///
    /// Blocks while another step does that.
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
            guard mkdir(unfinished, 0o755) == 0 else {
                throw SystemError("mkdir", unfinished, code: errno)
            }
            chmod(unfinished, 0o755)
            try fill(unfinished)
            guard rename(unfinished, lease.path) == 0 else {
                throw SystemError("rename", unfinished, code: errno)
            }
        }
        // Who comes from now on finds the directory.
        state.withLock { $0.fillings[lease.path] = nil }
    }

    // MARK: Beginning anew

    private func reset(_ key: String, for build: String) {
        let (free, resumed) = state.withLock { state in
            var volume = state.volumes[key] ?? Volume()
            guard !volume.resets.contains(build) else {
                return ([String](), [CheckedContinuation<Void, any Error>]())
            }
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
            volume.uses = [:]
            volume.first = volume.last + 1
            state.volumes[key] = volume
            return (free, Self.takeWaiters(of: key, &state))
        }
        for path in free { discard(path) }
        for continuation in resumed { continuation.resume() }
    }

    /// Notes that a directory is not to be used after a crash.
    private func mark(_ path: String) { try? RunDirectory.write([], to: marker(of: path)) }

    private func marker(of path: String) -> String { "\(root)/\(Self.retiredPrefix)\(path.dropFirst(root.count + 1))" }

    private func discard(_ path: String) {
        synchronizer?.forget(directory(at: path))
        // A crash must not leave half of it under its name.
        if (try? directory(at: path).remove()) == nil { FileTree.remove(path) }
        unlink(marker(of: path))
    }

    // MARK: Taking

    private func take(_ key: String, _ sharing: Pb_CacheSharingOpt) -> Lease? {
        state.withLock { state in
            var volume = state.volumes[key] ?? Volume()
            guard let (number, use) = Self.choose(volume, sharing) else { return nil }
            volume.uses[number] = use
            volume.last = max(volume.last, number)
            state.volumes[key] = volume
            return Lease(path: path(key, number), key: key, index: number)
        }
    }

    /// The directory to use and its use from then on; nil while one has to be waited for.
    private static func choose(_ volume: Volume, _ sharing: Pb_CacheSharingOpt) -> (Int, Use)? {
        if sharing == .locked { return volume.uses.isEmpty ? (volume.first, .exclusive) : nil }
        // Concurrent SHARED users meet, even if a lower number has become free.
        for case (let number, .shared(let count)) in volume.uses where sharing == .shared {
            return (number, .shared(count + 1))
        }
        let free = (volume.first...(volume.first + volume.uses.count)).first { volume.uses[$0] == nil }
        return free.map { ($0, sharing == .shared ? .shared(1) : .exclusive) }
    }

    private func path(_ key: String, _ number: Int) -> String { "\(root)/\(key)-\(number)" }

    private static func takeWaiters(of key: String, _ state: inout State) -> [CheckedContinuation<Void, any Error>] {
        let waiting = state.waiters.filter { $0.value.key == key }.keys.sorted()
        return waiting.compactMap { state.waiters.removeValue(forKey: $0)?.resume }
    }

    private func waitForRelease(of key: String) async throws {
        let number = state.withLock { state in
            state.nextWaiter += 1
            return state.nextWaiter
        }
        try await withTaskCancellationHandler {
            try await withCheckedThrowingContinuation { continuation in
                let isOver = state.withLock { state in
                    // Released in the meantime, or cancelled: there is nothing to wait for.
                    if state.cancelled.remove(number) != nil || state.volumes[key]?.uses.isEmpty != false {
                        return true
                    }
                    state.waiters[number] = (key, continuation)
                    return false
                }
                if isOver { continuation.resume() }
            }
        } onCancel: {
            let continuation = state.withLock { state in
                let waiter = state.waiters.removeValue(forKey: number)
                if waiter == nil { state.cancelled.insert(number) }
                return waiter?.resume
            }
            continuation?.resume(throwing: CancellationError())
        }
        state.withLock { _ = $0.cancelled.remove(number) }
    }
}

/// What `du` and `prune` need.
extension CacheMounts {
    func path(of name: String) -> String { "\(root)/\(name)" }

    /// Names of the directories that are there, and whether a step has them now.
    func kept() -> [(name: String, isInUse: Bool)] {
        let names = (DirectoryListing.names(root) ?? []).filter {
            !$0.hasPrefix(Self.unfinishedPrefix) && !$0.hasPrefix(Self.retiredPrefix)
        }
        let inUse = state.withLock { Self.pathsInUse($0, path) }
        return names.sorted().map { ($0, inUse.contains(path(of: $0))) }
    }

    /// Removes a directory unless a step has it; returns whether it is gone.
    func remove(_ name: String) -> Bool {
        let aside = "\(root)/\(Self.unfinishedPrefix)removed-\(name)"
        let isFree = state.withLock { state in
            // Under the lock, so that no step takes it now.
            guard !Self.pathsInUse(state, path).contains(path(of: name)),
                rename(path(of: name), aside) == 0 || errno == ENOENT
            else { return false }
            synchronizer?.forget(directory(at: path(of: name)))
            return true
        }
        guard isFree else { return false }
        FileTree.remove(aside)
        synchronizer?.removeOrphanedSnapshots()
        return true
    }

    private static func pathsInUse(_ state: State, _ path: (String, Int) -> String) -> Set<String> {
        Set(state.volumes.flatMap { key, volume in volume.uses.keys.map { path(key, $0) } }).union(state.retired.keys)
    }
}

internal import ClusterModel
internal import Foundation
internal import Synchronization
internal import Tasks

/// Checks whether a client may read all submodules of a commit, recursively, before it shares a checkout with others.
///
/// The check queries each repository and fetches no file content other than `.gitmodules`.
struct SubmoduleAccessCheck: Sendable {
    enum Outcome: Sendable, Hashable {
        /// The commit has no submodules.
        case none
        case readable
        /// A submodule is not readable, or the check would need a full fetch.
        case unknown
    }

    static let timeout = Duration.seconds(120)
    /// The maximum number of submodules to check, including nested ones.
    static let submodulesMax = 200
    static let concurrencyMax = 8

    /// A git with the client's credentials.
    let program: GitCLI
    /// A directory for temporary files.
    let scratch: String
    let cache: SubmoduleCache

    /// Runs the check.
    ///
    /// An unreadable repository yields `.unknown`; only cancellation throws.
    func run(on start: CommitLocation) async throws -> Outcome {
        do {
            return try await withTimeout(Self.timeout) { try await follow(start) } ?? .unknown
        } catch {
            try Task.checkCancellation()
            return .unknown
        }
    }

    private func follow(_ start: CommitLocation) async throws -> Outcome {
        guard var pending = try await submodules(of: start, isReadable: true) else { return .unknown }
        guard !pending.isEmpty else { return .none }
        return try await withThrowingTaskGroup(of: [CommitLocation]?.self) { group in
            defer { group.cancelAll() }
            var (seen, running): (Set<CommitLocation>, Int) = ([], 0)
            while true {
                while running < Self.concurrencyMax, let place = pending.popLast() {
                    guard seen.insert(place).inserted else { continue }
                    guard seen.count <= Self.submodulesMax else { return .unknown }
                    group.addTask { try await submodules(of: place, isReadable: false) }
                    running += 1
                }
                guard let answer = try await group.next() else { return .readable }
                guard let more = answer else { return .unknown }
                pending += more
                running -= 1
            }
        }
    }

    /// Lists a commit's submodules; returns nil if that needs a full fetch.
    ///
    /// - Throws: `GitError` if the client may not read the repository, unless `isReadable` is set and the list is
    ///   cached.
    private func submodules(of place: CommitLocation, isReadable: Bool) async throws -> [CommitLocation]? {
        let known = cache[place]
        if isReadable, let known { return known }
        let remote = program.reading(place.remote)
        let supportsPartialClone = try await supportsPartialClone(remote, place)
        if let known { return known }
        guard supportsPartialClone else { return nil }
        return try await cache.load(place) {
            let repository = scratch + "/" + UUID().uuidString
            try await GitFetch(program: remote, remote: place.remote, object: place.object, repository: repository)
                .runWithoutBlobs()
            return try await Self.submodules(of: place, in: repository, remote)
        }
    }

    /// Verifies that the client may read the repository, and returns whether the server supports partial clones.
    private func supportsPartialClone(_ program: GitCLI, _ place: CommitLocation) async throws -> Bool {
        let state = Mutex((parser: GitOutputParser(), supportsPartialClone: false))
        var program = program
        // Only the packet trace shows the server's capabilities.
        program.environment.append("GIT_TRACE_PACKET=1")
        program.onOutput = { piece in
            state.withLock { state in
                for case .line(let line) in state.parser.parse(piece) where line.contains(" fetch=") {
                    if line.split(separator: " ").contains("filter") { state.supportsPartialClone = true }
                }
            }
        }
        program.environment.append("GIT_CEILING_DIRECTORIES=\(scratch)/..")
        let work = GitCLI.Work.query("fetch remote", place.remote)
        // Git takes some error pages with status 200 for an empty repository.
        for pattern in ["HEAD", "refs/*"] {
            let listing = try await program.run(["ls-remote", GitCLI.remoteName, pattern], in: scratch, work)
            if !listing.isEmpty { return state.withLock { $0.supportsPartialClone } }
        }
        throw work.stopped("it lists no refs")
    }

    /// Reads the submodules of a commit in `repository`; missing blobs are fetched on demand.
    static func submodules(
        of place: CommitLocation, in repository: String, _ program: GitCLI
    ) async throws -> [CommitLocation] {
        var program = program
        program.environment.append("GIT_LITERAL_PATHSPECS=1")
        let work = GitCLI.Work.query("read the submodules of", place.remote)
        func read(_ arguments: [String]) async throws -> String {
            let output = try await program.run(["--git-dir=" + repository] + arguments, in: "/", work)
            return String(decoding: output, as: UTF8.self)
        }
        let commit = place.object + "^{commit}"
        guard try await !read(["ls-tree", "-z", commit, "--", ".gitmodules"]).isEmpty else { return [] }
        guard SubmoduleList.isPlain(try await read(["cat-file", "blob", commit + ":.gitmodules"])) else {
            throw work.stopped(".gitmodules contains unsupported characters")
        }
        let list = SubmoduleList(config: try await read(["config", "--blob", commit + ":.gitmodules", "-z", "--list"]))
        guard list.addresses.count <= submodulesMax else { throw work.stopped("it has more than \(submodulesMax)") }
        let tree = try await read(["ls-tree", "-r", "-z", commit])
        return try list.places(tree: tree, remote: place.remote)
    }
}

/// A cache of the submodules of commits, which are immutable.
final class SubmoduleCache: Sendable {
    private static let commitsMax = 10_000

    private struct Load: Hashable {
        let place: CommitLocation
        let scopePath = DiskWrite.account?.scopePath
    }

    private let known = Mutex(BoundedCache<CommitLocation, [CommitLocation]>(capacity: commitsMax))
    private let loads = KeyedLock<Load>()

    subscript(place: CommitLocation) -> [CommitLocation]? { known.withLock { $0[place] } }

    /// Returns the cached list or loads it with `body`; concurrent calls of one cache scope share the load.
    ///
    /// Another scope's client could hold it up with its SSH agent.
    func load(
        _ place: CommitLocation, _ body: @Sendable () async throws -> [CommitLocation]
    ) async throws -> [CommitLocation] {
        try await loads.withLock(Load(place: place)) {
            if let cached = self[place] { return cached }
            let found = try await body()
            known.withLock { $0[place] = found }
            return found
        }
    }
}

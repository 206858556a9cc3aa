internal import Foundation
internal import Interfaces
internal import Synchronization
internal import Tasks

/// Finds out whether a login may read all submodules of a commit, and theirs, before the build shares files with others.
///
/// It asks each repository, and fetches no files.
struct SubmoduleSurvey: Sendable {
    enum Finding: Sendable, Hashable {
        /// The commit has no submodules.
        case none
        case readable
        /// One may not be read, or there was no way to find out without a whole fetch.
        case unknown
    }

    /// Longest time that it may take.
    static let timeMax = Duration.seconds(120)
    /// Most submodules that are asked for, those of submodules included, and how many at once.
    static let submodulesMax = 200
    static let atOnceMax = 8

    /// A git with the client's login.
    let program: GitProgram
    /// A directory for what is only needed meanwhile.
    let scratch: String
    let memory: SubmoduleMemory

    /// - Throws: `CancellationError`; a repository that cannot be read is a finding.
    func run(on start: CommitPlace) async throws -> Finding {
        do {
            return try await withTimeout(Self.timeMax) { try await follow(start) } ?? .unknown
        } catch {
            try Task.checkCancellation()
            return .unknown
        }
    }

    private func follow(_ start: CommitPlace) async throws -> Finding {
        guard var pending = try await submodules(of: start, isReadable: true) else { return .unknown }
        guard !pending.isEmpty else { return .none }
        return try await withThrowingTaskGroup(of: [CommitPlace]?.self) { group in
            defer { group.cancelAll() }
            var (seen, running): (Set<CommitPlace>, Int) = ([], 0)
            while true {
                while running < Self.atOnceMax, let place = pending.popLast() {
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

    /// Nil when only a fetch of the files could tell.
    ///
    /// - Throws: `GitError` if the login may not read the repository, unless `isReadable` says that it may.
    private func submodules(of place: CommitPlace, isReadable: Bool) async throws -> [CommitPlace]? {
        let known = memory[place]
        if isReadable, let known { return known }
        let remote = program.reading(place.remote)
        let givesParts = try await givesParts(remote, place)
        if let known { return known }
        guard givesParts else { return nil }
        return try await memory.learn(place) {
            let repository = scratch + "/" + UUID().uuidString
            try await GitFetch(program: remote, remote: place.remote, object: place.object, repository: repository)
                .runWithoutFiles()
            return try await Self.submodules(of: place, in: repository, remote)
        }
    }

    /// Whether the repository lets the login in, and then, whether it gives commits without their files.
    private func givesParts(_ program: GitProgram, _ place: CommitPlace) async throws -> Bool {
        let heard = Mutex((speech: GitSpeech(), givesParts: false))
        var program = program
        // What a server can do is said nowhere else.
        program.environment.append("GIT_TRACE_PACKET=1")
        program.heard = { piece in
            heard.withLock { heard in
                for case .line(let line) in heard.speech.hear(piece) where line.contains(" fetch=") {
                    if line.split(separator: " ").contains("filter") { heard.givesParts = true }
                }
            }
        }
        program.environment.append("GIT_CEILING_DIRECTORIES=" + scratch)
        try await program.run(
            ["ls-remote", GitProgram.remoteName, "HEAD"], in: scratch, .question("fetch remote", place.remote))
        return heard.withLock { $0.givesParts }
    }

    /// Reads the list of a commit that `repository` has; files that are missing there are fetched.
    static func submodules(
        of place: CommitPlace, in repository: String, _ program: GitProgram
    ) async throws -> [CommitPlace] {
        var program = program
        program.environment.append("GIT_LITERAL_PATHSPECS=1")
        let read = { @Sendable [program] (arguments: [String]) async throws -> String in
            let output = try await program.run(
                ["--git-dir=" + repository] + arguments, in: "/", .question("read the submodules of", place.remote))
            return String(decoding: output, as: UTF8.self)
        }
        let commit = place.object + "^{commit}"
        guard try await !read(["ls-tree", "-z", commit, "--", ".gitmodules"]).isEmpty else { return [] }
        guard SubmoduleList.isPlain(try await read(["cat-file", "blob", commit + ":.gitmodules"])) else {
            throw GitError.stopped(
                doing: "read the submodules of", remote: place.remote.shownURL, why: "their list has unusual characters"
            )
        }
        let list = SubmoduleList(config: try await read(["config", "--blob", commit + ":.gitmodules", "-z", "--list"]))
        guard list.addresses.count <= submodulesMax else {
            throw GitError.stopped(
                doing: "read the submodules of", remote: place.remote.shownURL,
                why: "it has more than \(submodulesMax)")
        }
        let tree = try await read(["ls-tree", "-r", "-z", commit])
        return try list.places(tree: tree, remote: place.remote)
    }
}

/// The submodules of commits, which never change.
final class SubmoduleMemory: Sendable {
    private static let commitsMax = 10_000

    private struct State {
        var known: [CommitPlace: [CommitPlace]] = [:]
        var learning: [CommitPlace: Promise<Void>] = [:]
    }

    private let state = Mutex(State())

    subscript(place: CommitPlace) -> [CommitPlace]? { state.withLock { $0.known[place] } }

    /// Runs `body` unless somebody else does so for the same commit, whose answer then counts.
    func learn(
        _ place: CommitPlace, _ body: @Sendable () async throws -> [CommitPlace]
    ) async throws -> [CommitPlace] {
        let mine = Promise<Void>()
        let other = state.withLock { state -> Promise<Void>? in
            if let other = state.learning[place] { return other }
            state.learning[place] = mine
            return nil
        }
        try await other?.value
        defer { if other == nil { end(place, mine) } }
        if let known = self[place] { return known }
        let found = try await body()
        state.withLock { state in
            if state.known.count >= Self.commitsMax { state.known = [:] }
            state.known[place] = found
        }
        return found
    }

    private func end(_ place: CommitPlace, _ promise: Promise<Void>) {
        state.withLock { $0.learning[place] = nil }
        promise.fulfil(())
    }
}

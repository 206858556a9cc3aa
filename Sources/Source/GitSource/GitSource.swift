package import ClusterModel
internal import Foundation
package import HTTP
package import Interfaces
package import OCI
package import Processes
package import Snapshots
internal import Synchronization
internal import Tasks
internal import Worker

/// The git source: resolves a ref, fetches its commit once, and checks it out into a layer.
package final class GitSource: Sendable {
    /// The raw objects of a revision.
    package struct Objects: Sendable, Hashable {
        package var commit: GitObject
        /// The annotated tag; nil if the ref points directly to the commit.
        package var tag: GitObject?
    }

    private struct RefQuery: Hashable {
        /// Bytes, because different URLs can be equal as Unicode texts.
        var url: [UInt8]
        var ref: String
        var bundle: GitBundle?

        init(_ request: GitRequest) {
            url = Array(request.remote.url.utf8)
            ref = request.pinned ?? request.ref
            bundle = request.bundle
        }
    }

    private let snapshots: SnapshotStore
    /// The bare repositories that are cached between builds.
    package let store: RepositoryStore
    private let limits: @Sendable (BuildIdentity?) -> HTTPLimits
    /// Returns the limit for one run of git; it may block.
    private let memory: @Sendable (CacheScope) -> SupervisedProgram.MemoryLimit?
    /// Returns the path of a bundle's blob.
    private let blobPath: @Sendable (Digest) -> String
    /// Resolved refs, which stay fixed for the rest of a session.
    private let sessionCache = Mutex(SessionCache<RefQuery, GitRevision>())
    /// Resolved revisions by source cache key.
    private let revisionsByKey = Mutex(BoundedCache<String, GitRevision>(capacity: 10_000))
    private let submodules = SubmoduleCache()
    /// The submodule scope of a client that may read all submodules.
    private static let readableSubmodules = "all who may read them"
    /// The submodule scope of each commit that a session has read.
    private let submoduleScope = Mutex(SessionCache<CommitLocation, String>())

    /// Creates a source that caches repositories in `directory`, which is created if necessary.
    package init(
        snapshots: SnapshotStore, directory: String,
        limits: @escaping @Sendable (BuildIdentity?) -> HTTPLimits = { _ in HTTPLimits() },
        memory: @escaping @Sendable (CacheScope) -> SupervisedProgram.MemoryLimit? = { _ in nil },
        blobPath: @escaping @Sendable (Digest) -> String
    ) throws {
        self.snapshots = snapshots
        self.limits = limits
        self.memory = memory
        self.blobPath = blobPath
        store = try RepositoryStore(root: directory)
    }

    /// Caches the revision of a source's cache key for the fetch that follows.
    package func cache(_ revision: GitRevision, as key: String) {
        revisionsByKey.withLock { $0[key] = revision }
    }

    /// Returns the revision of a source's cache key; nil if it has been evicted.
    package func cachedRevision(as key: String) -> GitRevision? { revisionsByKey.withLock { $0[key] } }

    /// Resolves the ref, which also proves that the client may read the remote.
    ///
    /// An earlier result for one of `sessions` (default: the context's session) is reused for all of them, so a build
    /// sees one commit.
    ///
    /// - Throws: `GitError`, also if the checksum differs or a required signature is missing.
    package func resolve(
        _ request: GitRequest, context: OperationContext, sessions: [any StepSession] = []
    ) async throws -> GitRevision {
        let sessions = sessions.isEmpty ? [context.session].compactMap(\.self) : sessions
        let query = RefQuery(request)
        let known = sessionCache.withLock { $0[anyOf: sessions, query] }
        var revision: GitRevision
        if let known, (try? known.check(request.checksum)) != nil {
            revision = known
        } else {
            let authentication = try await self.authentication(request, context)
            revision = try await lookUp(authentication)
            let name = "git \(request.remote.url) \(request.pinned ?? request.ref)"
            if let pinned = try await sessions.first?.pin(name, to: revision.object), pinned != revision.object,
                GitRequest.isCommit(pinned)
            {
                revision = GitRevision(ref: revision.ref, object: pinned)
            }
            revision.isResolvedAnonymously = authentication.isAnonymous
            try revision.check(request.checksum)
        }
        sessionCache.withLock { [revision] in $0[anyOf: sessions, query] = revision }
        if request.fetchesByCommit, !GitRequest.isCommit(request.ref), !request.ref.isEmpty {
            revision.ref = request.ref.hasPrefix("refs/") ? request.ref : "refs/heads/" + request.ref
        }
        if let signature = request.signature {
            let objects = try await objects(of: revision, request, context: context)
            try await signature.verify(commit: objects.commit, tag: objects.tag, remote: request.remote.shownURL)
        }
        return revision
    }

    /// Returns what a request has resolved to in a session, if anything.
    package func knownRevision(of request: GitRequest, in session: (any StepSession)?) -> GitRevision? {
        sessionCache.withLock { $0[session, RefQuery(request)] }
    }

    private func lookUp(_ authentication: GitAuthentication) async throws -> GitRevision {
        let request = authentication.request
        if let pinned = request.pinned {
            guard try await hasRefs(authentication) else {
                throw GitError.unknownRef(pinned, remote: request.remote.shownURL)
            }
            return GitRevision(ref: pinned, object: pinned)
        }
        let ref = request.ref.isEmpty ? "HEAD" : request.ref
        let patterns = ref == "HEAD" ? [ref] : [ref, ref + "^{}"]
        let listing = try await list(patterns, authentication)
        return try GitRevision(listing: String(decoding: listing, as: UTF8.self), request: request)
    }

    /// Whether the remote lists a ref; git takes some error pages with status 200 for an empty repository.
    private func hasRefs(_ authentication: GitAuthentication) async throws -> Bool {
        if try await !list(["HEAD"], authentication).isEmpty || authentication.request.bundle != nil { return true }
        // The list of all refs can exceed the limit of git's output.
        if try await !list(["refs/heads/*"], authentication).isEmpty { return true }
        return try await !list([], authentication).isEmpty
    }

    private func list(_ patterns: [String], _ authentication: GitAuthentication) async throws -> [UInt8] {
        try await store.withScratch { scratch in
            try await authentication.use(in: scratch) { program in
                var program = program
                // Ignore the configuration of any repository that contains this directory.
                program.environment.append("GIT_CEILING_DIRECTORIES=\(scratch)/..")
                return try await program.forRemote.run(
                    ["ls-remote", "--symref", GitCLI.remoteName] + patterns, in: scratch,
                    .query("fetch remote", authentication.request.remote))
            }
        }
    }

    /// Asks the server whether a client without credentials may read `remote`.
    package func isPublic(_ remote: GitRemote, for build: BuildIdentity?) async -> Bool {
        guard remote.scheme != "ssh",
            let anonymous = try? GitRequest(identifier: "", attributes: ["git.fullurl": remote.shownURL])
        else { return false }
        return (try? await hasRefs(authentication(anonymous, OperationContext(build: build)))) == true
    }

    /// Returns the submodules, also nested ones, that `identify` has read with a client's credentials.
    ///
    /// Nil if it could not check all of them.
    package func submoduleRemotes(of revision: GitRevision, _ request: GitRequest) -> [GitRemote]? {
        guard let scope = revision.submoduleScope else { return [] }
        guard scope == Self.readableSubmodules else { return nil }
        var pending = [CommitLocation(remote: request.remote, object: revision.object)]
        var found: Set<CommitLocation> = []
        while let place = pending.popLast() {
            guard let nested = submodules[place] else { return nil }
            pending += nested.filter { found.insert($0).inserted }
        }
        return Set(found.map(\.remote)).sorted { $0.shownURL < $1.shownURL }
    }

    /// Resolves the ref and determines which clients may share its checkout, by checking access to its submodules.
    ///
    /// - Throws: the same errors as `resolve`.
    package func identify(
        _ request: GitRequest, context: OperationContext, sessions: [any StepSession] = []
    ) async throws -> GitRevision {
        var revision = try await resolve(request, context: context, sessions: sessions)
        guard !request.skipsSubmodules, !request.makesBundle else { return revision }
        let place = CommitLocation(remote: request.remote, object: revision.object)
        guard submodules[place]?.isEmpty != true else { return revision }
        let authentication = try await self.authentication(request, context)
        // An anonymous checkout contains only public files, so all clients can share it.
        guard !authentication.isAnonymous else {
            revision.needsAnonymousCheckout = true
            return revision
        }
        let sessions = sessions.isEmpty ? [context.session].compactMap(\.self) : sessions
        let scope: String
        if let known = submoduleScope.withLock({ $0[anyOf: sessions, place] }) {
            scope = known
        } else {
            switch try await checkSubmodules(place, revision, authentication, context) {
            case .none: return revision
            case .readable: scope = Self.readableSubmodules
            case .unknown: scope = authentication.credentialsHash()
            }
            submoduleScope.withLock { $0[anyOf: sessions, place] = scope }
        }
        revision.submoduleScope = scope
        // With an SSH agent, no other session shares the key.
        if scope != Self.readableSubmodules, request.sshAgent == nil { revision.credentials = scope }
        return revision
    }

    private func checkSubmodules(
        _ place: CommitLocation, _ revision: GitRevision, _ authentication: GitAuthentication,
        _ context: OperationContext
    ) async throws -> SubmoduleAccessCheck.Outcome {
        let request = authentication.request
        let checkSubmodules = { @Sendable [store, submodules] in
            try await WaitNotice.during("reading the submodules of \(request.remote.shownURL)", context.progress) { _ in
                let charged = DiskWrite(chargedTo: .current)
                defer { charged.end() }
                return try await store.withScratch { scratch in
                    try await authentication.use(in: scratch) { program in
                        let check = SubmoduleAccessCheck(program: program, scratch: scratch, cache: submodules)
                        return try await withDiskShare(of: [scratch], charging: charged) {
                            try await check.run(on: place)
                        }
                    }
                }
            }
        }
        let isBundle = request.bundle != nil
        if !isBundle {
            let outcome = try await checkSubmodules()
            // Credentials often change with each CI job, so an unknown outcome would prevent all sharing.
            guard outcome == .unknown, submodules[place] == nil else { return outcome }
        }
        // The commit must be fetched anyway, and it contains the submodule list.
        let isListed = try await withObject(revision, request, context) { [submodules] program, repository, _ in
            do {
                _ = try await submodules.load(place) {
                    try await SubmoduleAccessCheck.submodules(of: place, in: repository, program)
                }
                return true
            } catch {
                // Git may still be able to check the submodules out.
                try Task.checkCancellation()
                return false
            }
        }
        guard isListed else { return .unknown }
        return try await checkSubmodules()
    }

    /// Returns the raw commit, and the tag if there is one.
    package func objects(
        of revision: GitRevision, _ request: GitRequest, context: OperationContext
    ) async throws -> Objects {
        try await withObject(revision, request, context) { program, repository, _ in
            let read = { @Sendable (kind: String, name: String) async throws -> GitObject in
                GitObject(
                    try await program.run(
                        ["--git-dir=" + repository, "cat-file", kind, name], in: "/",
                        .local("read the \(kind) of", request.remote)))
            }
            let kind = String(decoding: try await read("-t", revision.object).bytes, as: UTF8.self)
            return Objects(
                commit: try await read("commit", revision.object + "^{commit}"),
                tag: kind.hasPrefix("tag") ? try await read("tag", revision.object) : nil)
        }
    }

    /// Checks out a revision as a layer.
    package func tree(
        _ request: GitRequest, _ revision: GitRevision, context: OperationContext
    ) async throws -> LayerChain {
        try await withObject(revision, request, context) { [snapshots] program, repository, scratch in
            let charged = DiskWrite(chargedTo: .current)
            defer { charged.end() }
            let work = try await BlockingThread.run { try snapshots.prepare(over: .scratch, chargedTo: .current) }
            do {
                try await withDiskShare(of: [scratch, work.path], charging: charged) {
                    try await GitCheckout(
                        program: program, request: request, revision: revision, repository: repository,
                        scratch: scratch, root: work.path
                    ).run()
                }
                return try await BlockingThread.run {
                    LayerChain(try snapshots.commit(work).map { [$0] } ?? [])
                }
            } catch {
                _ = try? await BlockingThread.run { snapshots.discard(work) }
                throw error
            }
        }
    }

    /// Runs `body` with a repository that has the object, and with a scratch directory.
    private func withObject<Value: Sendable>(
        _ revision: GitRevision, _ request: GitRequest, _ context: OperationContext,
        _ body: @escaping @Sendable (GitCLI, _ repository: String, _ scratch: String) async throws -> Value
    ) async throws -> Value {
        // A bundle gets its own repository: it proves no access to the remote's cached objects.
        let kind = GitFetch.objectFormat(of: revision.object) + (request.bundle.map { " \($0.digest)" } ?? "")
        let authentication = try await self.authentication(request, context)
        guard revision.credentials.isEmpty || revision.credentials == authentication.credentialsHash() else {
            throw GitError.stopped(
                action: "check out", remote: request.remote.shownURL,
                why: "its credentials have changed during the build; run the build again")
        }
        return try await store.withScratch { scratch in
            try await authentication.use(in: scratch) { [store] program in
                let program = program.logging(to: context)
                let need = RepositoryStore.FetchRequest(
                    remote: request.remote, kind: kind, scope: context.scope,
                    isPresent: { GitFetch.has(revision.object, in: $0) },
                    fetch: { repository in
                        let fetch = GitFetch(
                            program: program, remote: request.remote, object: revision.object, repository: repository)
                        // The repository is a cache entry, so scans count it afterwards.
                        let charged = DiskWrite(chargedTo: .current)
                        defer { charged.end() }
                        try await withDiskShare(of: [scratch, repository], charging: charged) { try await fetch.run() }
                    }, progress: context.progress)
                return try await store.withRepository(for: need, scratch: scratch) {
                    try await body(program, $0, scratch)
                }
            }
        }
    }

    /// Reads the client's credentials; whatever is concluded from a request must use the same value as that request.
    private func authentication(_ request: GitRequest, _ context: OperationContext) async throws -> GitAuthentication {
        var authentication = GitAuthentication(
            request: request, session: context.session,
            bundlePath: request.bundle.map { blobPath($0.digest) }, limits: limits(context.build),
            memory: { [memory, scope = context.scope] in memory(scope) })
        try await authentication.readHeader()
        return authentication
    }
}

extension GitCLI {
    /// Returns a git that forwards its output to the build's log and progress.
    fileprivate func logging(to context: OperationContext) -> GitCLI {
        let parser = Mutex(GitOutputParser())
        var program = self
        program.onOutput = { piece in
            for part in parser.withLock({ $0.parse(piece) }) {
                switch part {
                case .line(let line): context.log(2, Array((line + "\n").utf8))
                case .progress(let name, let current, let total):
                    // Omit the counts: clients show them as bytes, but git counts objects.
                    context.progress(ProgressStatus(name, isDone: current == total))
                }
            }
        }
        return program
    }
}

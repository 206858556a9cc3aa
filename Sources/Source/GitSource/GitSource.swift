package import ClusterModel
internal import Foundation
package import OCI
package import Interfaces
package import Snapshots
internal import Synchronization
internal import Tasks

/// Git repositories as sources: finds out what a ref means, fetches it once, and makes a tree of it.
package final class GitSource: Sendable {
    /// The objects behind a revision.
    package struct Objects: Sendable, Hashable {
        package var commit: GitObject
        /// The annotated tag that names the commit; nil when the ref points at the commit itself.
        package var tag: GitObject?
    }

    private struct RefQuery: Hashable {
        var url: String
        var ref: String
        var bundle: GitBundle?
    }

    private let snapshots: SnapshotStore
    /// What is kept of remotes between builds.
    package let store: RepositoryStore
    private let forwardAgent: SSHAgentForwarder
    /// Where the blob of a bundle lies.
    private let blobPath: @Sendable (Digest) -> String
    /// What refs mean: the same for the rest of a session.
    private let sessionCache = Mutex(SessionCache<RefQuery, GitRevision>())
    /// What was found for the keys of sources.
    private let revisionsByKey = Mutex<[String: GitRevision]>([:])
    private static let revisionsByKeyMax = 10_000
    private let submodules = SubmoduleCache()
    /// Who may have the submodules of what a session reads.
    private let submoduleScope = Mutex(SessionCache<CommitLocation, String>())

    /// Makes a source that keeps repositories in `directory`, which is made when needed.
    package init(
        snapshots: SnapshotStore, directory: String, blobPath: @escaping @Sendable (Digest) -> String,
        forwardAgent: @escaping SSHAgentForwarder
    ) throws {
        self.snapshots = snapshots
        self.blobPath = blobPath
        self.forwardAgent = forwardAgent
        store = try RepositoryStore(root: directory)
    }

    /// Keeps what a source's key stands for, for the fetch that follows.
    package func cache(_ revision: GitRevision, as key: String) {
        revisionsByKey.withLock { revisionsByKey in
            if revisionsByKey.count >= Self.revisionsByKeyMax { revisionsByKey = [:] }
            revisionsByKey[key] = revision
        }
    }

    /// What a source's key stands for; nil when it was found long ago.
    package func cachedRevision(as key: String) -> GitRevision? { revisionsByKey.withLock { $0[key] } }

    /// What the ref means now, after the remote has let the client in.
    ///
    /// What it meant to one of `sessions` before, the context's own if there are none, holds for all of them: a build sees
    /// one commit.
    ///
    /// - Throws: `GitError`: also if the checksum is another one, or a demanded signature is missing.
    package func resolve(
        _ request: GitRequest, context: OperationContext, sessions: [any StepSession] = []
    ) async throws -> GitRevision {
        let sessions = sessions.isEmpty ? [context.session].compactMap(\.self) : sessions
        let query = RefQuery(
            url: request.remote.url, ref: request.pinned ?? request.ref, bundle: request.bundle)
        let known = sessionCache.withLock { sessionCache in sessions.compactMap { sessionCache[$0, query] }.first }
        var revision: GitRevision
        if let known, (try? known.check(request.checksum)) != nil {
            revision = known
        } else {
            revision = try await lookUp(request, context)
            try revision.check(request.checksum)
        }
        sessionCache.withLock { [revision] sessionCache in for session in sessions { sessionCache[session, query] = revision } }
        if request.fetchesByCommit, !GitRequest.isCommit(request.ref), !request.ref.isEmpty {
            revision.ref = request.ref.hasPrefix("refs/") ? request.ref : "refs/heads/" + request.ref
        }
        if let signature = request.signature {
            let objects = try await objects(of: revision, request, context: context)
            try await signature.verify(commit: objects.commit, tag: objects.tag, remote: request.remote.shownURL)
        }
        return revision
    }

    private func lookUp(_ request: GitRequest, _ context: OperationContext) async throws -> GitRevision {
        let ref = request.ref.isEmpty || request.pinned != nil ? "HEAD" : request.ref
        let patterns = ref == "HEAD" ? [ref] : [ref, ref + "^{}"]
        let listing = try await store.withScratch { scratch in
            try await login(request, context).use(in: scratch) { program in
                var program = program
                // No repository that this directory lies in has a say.
                program.environment.append("GIT_CEILING_DIRECTORIES=" + scratch)
                return try await program.forRemote.run(
                    ["ls-remote", "--symref", GitCLI.remoteName] + patterns, in: scratch,
                    .query("fetch remote", request.remote))
            }
        }
        if let pinned = request.pinned { return GitRevision(ref: pinned, object: pinned) }
        return try GitRevision(listing: String(decoding: listing, as: UTF8.self), request: request)
    }

    /// What the ref means now, and who may share its files: the remote, and those of its submodules, let the client in.
    ///
    /// - Throws: As `resolve`.
    package func identify(
        _ request: GitRequest, context: OperationContext, sessions: [any StepSession] = []
    ) async throws -> GitRevision {
        var revision = try await resolve(request, context: context, sessions: sessions)
        guard !request.skipsSubmodules, !request.makesBundle else { return revision }
        let place = CommitLocation(remote: request.remote, object: revision.object)
        guard submodules[place]?.isEmpty != true else { return revision }
        // Without a login there is nothing in the tree but what everybody may read: one fetch serves all.
        guard try await login(request, context).credentialsHash() != GitAuthentication.anonymous else { return revision }
        let sessions = sessions.isEmpty ? [context.session].compactMap(\.self) : sessions
        if let known = submoduleScope.withLock({ submoduleScope in sessions.compactMap { submoduleScope[$0, place] }.first }) {
            revision.submoduleScope = known
            return revision
        }
        switch try await checkSubmodules(place, revision, request, context) {
        case .none: return revision
        case .readable: revision.submoduleScope = "all who may read them"
        case .unknown: revision.submoduleScope = try await login(request, context).credentialsHash()
        }
        submoduleScope.withLock { [revision] submoduleScope in
            for session in sessions { submoduleScope[session, place] = revision.submoduleScope }
        }
        return revision
    }

    private func checkSubmodules(
        _ place: CommitLocation, _ revision: GitRevision, _ request: GitRequest, _ context: OperationContext
    ) async throws -> SubmoduleAccessCheck.Outcome {
        let checkSubmodules = { @Sendable [store, submodules] in
            try await WaitNotice.during("reading the submodules of \(request.remote.shownURL)", context.progress) { _ in
                try await store.withScratch { scratch in
                    try await self.login(request, context).use(in: scratch) { program in
                        try await SubmoduleAccessCheck(program: program, scratch: scratch, cache: submodules).run(on: place)
                    }
                }
            }
        }
        let isBundle = request.bundle != nil
        if !isBundle {
            let outcome = try await checkSubmodules()
            // Logins change with each job, or cannot be told apart: nobody could share what is not known of.
            guard outcome == .unknown, submodules[place] == nil else { return outcome }
        }
        // The files are needed anyway, and their list is here with them.
        let isListed = try await withObject(revision, request, context) { [submodules] program, repository, _ in
            do {
                _ = try await submodules.load(place) {
                    try await SubmoduleAccessCheck.submodules(of: place, in: repository, program)
                }
                return true
            } catch {
                // Git itself may be able to check them out.
                try Task.checkCancellation()
                return false
            }
        }
        guard isListed else { return .unknown }
        return try await checkSubmodules()
    }

    /// The commit, and the tag if there is one, as git stores them.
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

    /// The files of a revision as a layer.
    package func tree(
        _ request: GitRequest, _ revision: GitRevision, context: OperationContext
    ) async throws -> LayerChain {
        try await withObject(revision, request, context) { [snapshots] program, repository, scratch in
            let work = try await BlockingThread.run { try snapshots.prepare(over: .scratch) }
            do {
                try await GitCheckout(
                    program: program, request: request, revision: revision, repository: repository, scratch: scratch,
                    root: work.path
                ).run()
                return try await BlockingThread.run {
                    LayerChain(try snapshots.commit(work).map { [$0] } ?? [])
                }
            } catch {
                _ = try? await BlockingThread.run { snapshots.discard(work) }
                throw error
            }
        }
    }

    /// Runs `body` with a repository that has the object, and a directory for itself.
    private func withObject<Value: Sendable>(
        _ revision: GitRevision, _ request: GitRequest, _ context: OperationContext,
        _ body: @escaping @Sendable (GitCLI, _ repository: String, _ scratch: String) async throws -> Value
    ) async throws -> Value {
        // What a bundle holds says nothing of the remote, and gives no access to what is here of it.
        let kind = GitFetch.objectFormat(of: revision.object) + (request.bundle.map { " \($0.digest)" } ?? "")
        return try await store.withScratch { scratch in
            try await login(request, context).use(in: scratch) { [store] program in
                var program = program
                let log = GitProgressLogger(context: context)
                program.onOutput = { log.parse($0) }
                let loggingProgram = program
                var need = RepositoryStore.FetchRequest(
                    remote: request.remote, kind: kind, isPresent: { GitFetch.has(revision.object, in: $0) },
                    fetch: {
                        try await GitFetch(
                            program: loggingProgram, remote: request.remote, object: revision.object, repository: $0
                        ).run()
                    })
                need.progress = context.progress
                return try await store.withRepository(for: need, scratch: scratch) {
                    try await body(loggingProgram, $0, scratch)
                }
            }
        }
    }

    private func login(_ request: GitRequest, _ context: OperationContext) -> GitAuthentication {
        GitAuthentication(
            request: request, session: context.session, forwardAgent: forwardAgent,
            bundlePath: request.bundle.map { blobPath($0.digest) })
    }
}

/// Tells a build what git says.
private final class GitProgressLogger: Sendable {
    private let context: OperationContext
    private let parser = Mutex(GitOutputParser())

    init(context: OperationContext) { self.context = context }

    func parse(_ piece: ArraySlice<UInt8>) {
        for part in parser.withLock({ $0.parse(piece) }) {
            switch part {
            case .line(let line): context.log(2, Array((line + "\n").utf8))
            case .progress(let name, let current, let total):
                // Clients show the counts as bytes, and git counts objects.
                context.progress(ProgressStatus(name, isDone: current == total))
            }
        }
    }
}

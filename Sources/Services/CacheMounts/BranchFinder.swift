internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Interfaces
internal import LLB
internal import Logging
internal import OCI
internal import Synchronization
internal import Tasks
internal import Transfer
internal import Worker

/// Carries out the decisions of `BranchTable.choose` for the mounts of one step.
struct BranchFinder: Sendable {
    /// The most nodes that a search of all holders asks, for each mount.
    private static let holdersMax = 64
    /// The silence after which a step continues without the node that has written last.
    private static let silenceTimeout = Duration.seconds(3)

    private let mounts: ClusterMounts
    private let uses: [CacheMountUse]
    private let sources: StepSources
    private let context: OperationContext
    /// The offers for all the step's mounts, which are requested together.
    private var found = (depth: BranchSearch.Depth.local, offers: [BranchOffer]())
    /// The likely holders that are down or silent.
    private var unreachable: [PeerID] = []
    private var isCurrent = false

    private var dialer: any PeerDialer { mounts.dialer }

    init(mounts: ClusterMounts, uses: [CacheMountUse], sources: StepSources, context: OperationContext) {
        self.sources = sources
        self.mounts = mounts
        self.uses = uses
        self.context = context
    }

    /// Waits for a directory, which the step then holds; returns it with the line for `peerbuild explain`.
    mutating func directory(
        for use: CacheMountUse, step: Int, user: MountUser
    ) async throws -> (request: BranchRequest, branch: BranchID, line: String) {
        var request = BranchRequest(step: step, user: user, sources: mounts.sources(of: use, context))
        request.isSingleBranch = mounts.settings.isSingleBranch(use.id)
        request.sharing = request.isSingleBranch ? .locked : use.sharing
        request.writes = use.writes
        request.provenSources = context.provenSources
        request.requirements = context.mountRequirements
        request.requirements.required.removeAll { [mount = use.hash] in $0.mount != mount }
        request.requirements.preferred.removeAll { [mount = use.hash] in $0.mount != mount }
        request.requirements.emptied.removeAll { [mount = use.hash] in $0 != mount }
        if context.ignoresCache || context.resetMounts.contains(use.id) {
            await catchUp()
            request.hasReset = await mounts.reset(request.mount, by: user.build)
        }
        var (search, origin, notice) = (BranchSearch(), Holder?.none, WaitLine(context.progress))
        var conflict: SourceHistory.Conflict?
        defer { notice.end() }
        while true {
            try Task.checkCancellation()
            request.sources = mounts.sources(of: use, context)
            search.depth = found.depth
            search.offers = mounts.settings.isLocal(use.id) ? localOnly(request) : found.offers
            mounts.forgetLostLayers(of: request.sources.map(\.mount.key))
            let (decision, changed) = mounts.change(isQuiet: true) { [now = mounts.clock.elapsed] in
                ($0.table.choose(for: request, &search, at: now), $0.changed)
            }
            switch decision {
            case .granted(let branch, let preparation, let reason):
                notice.end()
                guard try await prepare(branch, preparation, use) else { continue }
                if let found = admit(request, to: branch, use) {
                    conflict = found
                    search.declined.append(BranchSearch.Declined(branch: branch, write: found.write))
                    mounts.handle(.declined(branch, step: step))
                    continue
                }
                var line: String = report(reason, of: branch, preparation, from: origin, use)
                if let conflict {
                    line += ", because \(Self.describe(conflict))"
                    context.progress(.done("cache mount \(line)"))
                }
                return (request, branch, line)
            case .move(let node): throw CacheMountError.elsewhere(node)
            case .missing(let writes):
                guard let conflict else { throw CacheMountError.missing(writes) }
                context.progress(.done("cache mount \(use.id): starts empty, because \(Self.describe(conflict))"))
                throw CacheMountError.missing(request.requirements.required, emptied: [use.hash])
            case .search(let depth): await find(depth, project: user.project)
            case .save(let offer): try await save(offer, use)
            case .fetch(let offer):
                origin = offer.holder
                try await fetch(offer, request, use)
            case .wait(let limit, let holder, let isForSnapshot):
                let text =
                    isForSnapshot
                    ? "waiting for the cache mount \(use.id), which is being copied"
                    : holder.node == dialer.selfID
                        ? "waiting for the cache mount \(use.id), which another step has locked"
                        : "waiting for the cache mount \(use.id), which a step on node \(dialer.name(of: holder)) is using"
                let pause = notice.pause(before: text, at: mounts.clock.elapsed)
                _ = try await withTimeout(min(limit, pause), clock: mounts.clock) { try await changed.value }
                if holder.node != dialer.selfID { await refresh(holder) }
            }
        }
    }

    /// Records the step's sources in a directory, or returns the reason why it has to choose again.
    private func admit(_ request: BranchRequest, to branch: BranchID, _ use: CacheMountUse) -> SourceHistory.Conflict? {
        guard mounts.checksSources(sources, for: use) else { return nil }
        let others: [Branch.User] = mounts.table[branch]?.holders.filter { $0.writes && $0.step != request.step } ?? []
        let step: SourceHistory.Entrant = SourceHistory.Entrant(
            sources: sources, build: request.user.build, requirements: request.requirements,
            activeBuilds: Set(others.map(\.build)))
        let conflict: SourceHistory.Conflict? = mounts.storage.admit(step, to: branch, isForced: request.isSingleBranch)
        guard let conflict, request.isSingleBranch else { return conflict }
        context.warn(use.id, "is a single-branch mount, and \(Self.describe(conflict))")
        return nil
    }

    private static func describe(_ conflict: SourceHistory.Conflict) -> String {
        let more: String = conflict.paths.count > 1 ? " (and \(conflict.paths.count - 1) more)" : ""
        return "its last use left outputs of other sources: \(conflict.paths[0].debugDescription)\(more) differs, "
            + "but is not newer than them"
    }

    /// A mount that stays on its node can still send a step to the node that has its required writes.
    private func localOnly(_ request: BranchRequest) -> [BranchOffer] {
        guard !request.requirements.required.isEmpty else { return [] }
        return found.offers.filter { if case .uncopyable = $0.state { true } else { false } }
    }

    // MARK: Searches

    /// Reads the resets and holders that other nodes have published; once is enough for all mounts of a step.
    private mutating func catchUp() async {
        guard !isCurrent, !dialer.livePeerIDs.isEmpty else { return }
        isCurrent = true
        _ = await mounts.holders.catchUp(within: ClusterMounts.quorumTimeout)
    }

    private var allSources: [MountName] { uses.flatMap { mounts.sources(of: $0, context) }.map(\.mount) }

    private mutating func find(_ depth: BranchSearch.Depth, project: UInt64) async {
        await catchUp()
        if depth == .all { await mounts.storage.bucket?.catchUp() }
        let (sources, dialer) = (allSources, dialer)
        let entries = sources.map { mounts.holders(of: $0.key) }
        let likely = Set(entries.flatMap { $0.likelyNodes(for: project) }).subtracting([dialer.selfID]).sorted()
        let first = Set(
            entries.flatMap { $0.likelyNodes(for: project).prefix(1) + $0.newestFirst.prefix(1).map(\.key.node) })
        var answers = await ask(likely.filter { dialer.isLive($0) && !unreachable.contains($0) }, needing: first)
        unreachable = likely.filter { node in first.contains(node) && !answers.contains { $0.node == node } }
        let known = answers.flatMap(\.offers) + mounts.offers(of: sources.map(\.key))
        let isEvicted = entries.compactMap(\.newestFirst.first?.key).contains { writer in
            !known.contains { $0.holder.node == writer.node && $0.branch.key == writer.mount }
        }
        // Another node may have a replica.
        if depth == .all || !unreachable.isEmpty || isEvicted {
            let live = entries.flatMap { $0.newestFirst.map(\.key.node).filter(dialer.isLive).prefix(Self.holdersMax) }
            answers += await ask(Set(live).subtracting(likely + [dialer.selfID]).sorted(), needing: [])
        }
        let stored = await mounts.stored(sources)
        found = (depth, answers.flatMap(\.offers) + stored.map(\.offer))
    }

    private func ask(_ nodes: [PeerID], needing needed: Set<PeerID>) async -> [(node: PeerID, offers: [BranchOffer])] {
        let keys = allSources.map(\.key)
        return await nodes.concurrentMap { [mounts] node -> (node: PeerID, offers: [BranchOffer])? in
            let timeout = needed.contains(node) ? Self.silenceTimeout : PeerClient.silenceTimeout
            return try? await (node, mounts.call(.list(keys, saving: nil), at: node, silenceTimeout: timeout))
        }.compactMap(\.self)
    }

    /// Replaces the offers of a peer, after it has taken a snapshot of a branch.
    private mutating func refresh(_ holder: Holder, saving branch: BranchID? = nil) async {
        guard let node = holder.node else { return }
        let request = BranchMessage.Kind.list(allSources.map(\.key), saving: branch)
        let offers = try? await mounts.call(request, at: node, silenceTimeout: Self.silenceTimeout)
        found.offers = found.offers.filter { $0.holder != holder } + (offers ?? [])
        guard offers == nil else { return }
        unreachable.append(node)
        found.depth = .local
    }

    // MARK: Copies

    private mutating func save(_ offer: BranchOffer, _ use: CacheMountUse) async throws {
        let notice = "waiting for node \(dialer.name(of: offer.holder)) to save the cache mount \(use.id)"
        try await WaitNotice.during(notice, context.progress, clock: mounts.clock) { _ in
            if offer.holder.node == dialer.selfID {
                await mounts.save(offer.branch)
            } else {
                await refresh(offer.holder, saving: offer.branch)
            }
        }
    }

    private mutating func fetch(_ offer: BranchOffer, _ request: BranchRequest, _ use: CacheMountUse) async throws {
        guard let source = request.sources.first(where: { $0.mount.key == offer.branch.key }) else { return }
        let line = "cache mount \(use.id): copying from \(name(of: offer.holder))"
        context.progress(.started(line))
        defer { context.progress(.done(line)) }
        do {
            try await mounts.fetch(offer, of: source.mount, isUrgent: true)
            if offer.holder == .bucket { await mounts.recordUse(ofStored: offer, source.mount) }
        } catch {
            try Task.checkCancellation()
            mounts.logger.info("cannot fetch a cache mount", metadata: ["id": "\(use.id)", "error": "\(error)"])
            if let missing = error as? LayersUnavailable, let node = offer.holder.node, dialer.isLive(node) {
                // The holder then drops a damaged snapshot, and offers its directory again.
                await PeerClient(dialer: dialer).reportCorruption(
                    of: missing.layer, to: node, logger: mounts.logger)
            }
            await refresh(offer.holder)
        }
    }

    /// Creates or restores the directory; returns false if the step has to choose again.
    private func prepare(
        _ branch: BranchID, _ preparation: BranchDecision.Preparation, _ use: CacheMountUse
    ) async throws -> Bool {
        do {
            switch preparation {
            case .none: return true
            case .create: try await mounts.storage.create(branch, fill: use.fill)
            case .restore(let layer):
                await mounts.storage.flushState(of: branch)
                let notice = "cache mount \(use.id): restoring its files"
                try await WaitNotice.during(notice, context.progress, clock: mounts.clock) { _ in
                    try await mounts.storage.restore(branch, from: layer)
                }
            }
            mounts.handle(.restored(branch))
            return true
        } catch {
            mounts.handle(.restoreFailed(branch))
            try Task.checkCancellation()
            guard preparation != .create else { throw error }
            mounts.logger.warning("cannot restore a cache mount", metadata: ["id": "\(use.id)", "error": "\(error)"])
            return false
        }
    }

    // MARK: Messages

    private func name(of holder: Holder) -> String {
        holder == .bucket ? "the bucket" : "node \(dialer.name(of: holder))"
    }

    /// Warns of a better branch that the step has missed, and returns the line for `peerbuild explain`.
    private func report(
        _ reason: BranchReason, of branch: BranchID, _ preparation: BranchDecision.Preparation, from origin: Holder?,
        _ use: CacheMountUse
    ) -> String {
        var parts = ["\(use.id): branch \(branch.number)"]
        if case .restore = preparation { parts.append("copied from \(origin.map(name(of:)) ?? "a snapshot")") }
        switch reason.basis {
        case .empty: parts.append("new")
        case .sameBuild: parts.append("used by this build")
        case .requiredWrites: parts.append("has the writes of earlier steps")
        case .sameProject: parts.append("last used by this project")
        case .latest: parts.append("the latest")
        case .inherited(let scope): parts.append("inherited from scope \(scope)")
        }
        let start = reason.basis == .empty ? "starts empty" : "lacks recent files"
        switch reason.skipped {
        case .inUse(let node): parts.append("because another step is using the branch on \(name(of: node))")
        case .uncopyable(let node, let why):
            context.warn(
                use.id,
                "\(start), because its branch \(node == .bucket ? "on an earlier node" : "on \(name(of: node))") cannot be copied: \(why)"
            )
        case .transferFailed(let node):
            context.warn(use.id, "\(start), because a copy from \(name(of: node)) has failed; see this node's log")
        case .forbidden(let scope):
            context.warn(
                use.id,
                "does not start from that of scope \(scope), which may contain secrets, or files of a private source that "
                    + "this build does not read. Empty that mount with --no-cache, or set share-secret-results for that scope"
            )
        case nil:
            for node in unreachable where dialer.isLive(node) {
                context.warn(
                    use.id, "may lack files that other builds wrote on \(name(of: .node(node))), which did not respond")
            }
        }
        return parts.joined(separator: ", ")
    }
}

/// The progress line of a wait that consists of many short ones.
private struct WaitLine {
    private let progress: OperationContext.Progress
    private var since: Duration?
    private var shown: String?

    init(_ progress: @escaping OperationContext.Progress) { self.progress = progress }

    /// Shows the line if the wait has lasted long enough; returns the time after which to call this again.
    mutating func pause(before text: String, at now: Duration) -> Duration {
        since = since ?? now
        let rest = (since ?? now) + WaitNotice.delay - now
        guard rest <= .zero else { return rest }
        if shown != text {
            end()
            progress(.started(text))
            shown = text
        }
        return .seconds(60)
    }

    mutating func end() { if let text = shown.take() { progress(.done(text)) } }
}

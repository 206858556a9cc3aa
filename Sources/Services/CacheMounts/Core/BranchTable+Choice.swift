internal import Cluster
internal import ClusterModel
internal import LLB
internal import OCI

/// Chooses the branch for a step.
///
/// Of the states that have the step's required writes, it takes the one most likely to be warm. If a step of another
/// build is in the way, it waits for as long as the next best state would cost, and then takes that.
extension BranchTable {
    /// A state that the step could start from.
    private struct Option {
        enum Place {
            /// A directory of the step's mount on this node.
            case directory(Branch)
            case offer(BranchOffer)
            case empty
        }

        let place: Place
        let history: MountHistory
        /// The position in `BranchRequest.sources`.
        var depth = 0

        var offer: BranchOffer? { if case .offer(let offer) = place { offer } else { nil } }
        /// The branch, if the state is a directory on this node.
        var directory: Branch? { if case .directory(let branch) = place { branch } else { nil } }
    }

    /// The assumed rate at which a snapshot becomes a directory, in bytes per millisecond.
    private static let copyRate: Int64 = 100_000
    /// The longest wait for another build, before the step starts empty or the writers run again.
    private static let waitMax = (here: Duration.seconds(600), elsewhere: Duration.seconds(30))
    /// The interval at which a step asks another node whether its directory is still in use.
    private static let pollInterval = Duration.milliseconds(500)
    /// The time for which a directory may stay busy with finished writes that no snapshot has, before new builds avoid it.
    private static let unsavedMax = (first: Duration.seconds(20), later: Duration.seconds(120))
    /// With this many busy directories of a mount, new builds join one even so.
    private static let busyDirectoriesMax = 3
    /// The time for which a branch from before a reset stays, for the builds that were using it.
    private static let resetGracePeriod = Duration.seconds(600)

    mutating func choose(for request: BranchRequest, _ search: inout BranchSearch, at now: Duration) -> BranchDecision {
        removeBranches(before: request.sources[0], at: now)
        guard !hasEarlierStart(of: request) else {
            return .wait(Self.waitMax.here, holder: .node(selfID), isForSnapshot: false)
        }
        dropAbortedWrites(before: request)
        let withheld: [MountHistory] = withheldHistories(for: request, search)
        removeCopies(of: withheld, for: request)
        let (found, dropped) = options(for: request, search, at: now)
        let all: [Option] = found.filter {
            !withheld.contains(where: $0.history.overlaps) && !mayHaveOtherOutputs($0, for: request, search)
        }
        let ranked = ranked(all.filter { request.requirements.required.allSatisfy($0.history.contains) }, for: request)
        // The newest state may be a replica, on a node that has not written.
        if request.isSingleBranch, search.depth < .all { return .search(.all) }
        guard search.depth > .local || ranked.first.map({ continuesBuild($0, request) }) == true else {
            return .search(.likely)
        }
        guard let best = ranked.first else {
            return search.depth < .all ? .search(.all) : .missing(missingWrites(of: request, in: all))
        }
        let waited = now - (search.waitingSince ?? now)
        let fallback = ranked.first { isAvailable($0, to: request, at: now) }
        if isAvailable(best, to: request, at: now) {
            return take(best, for: request, skipping: dropped, &search, at: now)
        }
        let holder = best.offer?.holder ?? .node(selfID)
        switch action(whenBusy: best, or: fallback, request) {
        case .join: return take(best, for: request, skipping: nil, &search, at: now)
        case .move(let node): return .move(node)
        case .wait(let limit):
            if let branch = best.directory, !isHeld(best, by: request.user.build) {
                update(branch.id) { $0.isContended = true }
            }
            if limit.map({ waited < $0 }) ?? true {
                search.waitingSince = search.waitingSince ?? now
                let rest = limit.map { $0 - waited } ?? Self.waitMax.here
                return .wait(
                    best.offer == nil ? rest : min(rest, Self.pollInterval), holder: holder, isForSnapshot: false)
            }
        }
        guard let fallback else {
            guard search.depth == .all else { return .search(.all) }
            return .missing(missingWrites(of: request, in: all.filter { isAvailable($0, to: request, at: now) }))
        }
        var skipped = BranchReason.Skipped.inUse(holder)
        if case .uncopyable(let reason) = best.offer?.state { skipped = .uncopyable(holder, reason: reason) }
        return take(fallback, for: request, skipping: skipped, &search, at: now)
    }

    /// Adds the write of a step that has all its directories, and returns it; nil for a read-only mount.
    mutating func begin(
        _ request: BranchRequest, in id: BranchID, mount: UInt64, at now: Duration, unixMilliseconds: UInt64
    ) -> MountWrite? {
        guard let branch = self[id], let index = branch.holders.firstIndex(where: { $0.step == request.step }) else {
            preconditionFailure("step \(request.step) begins in branch \(id), which it does not hold")
        }
        let write = MountWrite(mount: mount, writer: branch.writer, number: branch.writeCount + 1)
        update(id) {
            $0.holders[index].began = now
            guard request.writes else { return }
            $0.writeCount = write.number
            $0.record.isSynced = false
            $0.record.directory?.append(
                write, by: request.user, required: request.requirements.required, at: unixMilliseconds)
        }
        return request.writes ? write : nil
    }

    // MARK: Options

    /// Returns the states that the step may read, and the reason why it may not get another one.
    private func options(
        for request: BranchRequest, _ search: BranchSearch, at now: Duration
    ) -> (options: [Option], dropped: BranchReason.Skipped?) {
        let keys = request.sources.map(\.mount.key)
        var options = branches.filter { $0.id.key == keys[0] && $0.record.hasDirectory && !$0.isDiscarded }
            .map { Option(place: .directory($0), history: $0.history) }
        var dropped: BranchReason.Skipped?
        let here = offers(of: keys, at: now).filter { $0.snapshot != nil || $0.branch.key != keys[0] }
        let known = here + search.offers.filter { $0.holder.node != selfID }
        let uncopyable = known.filter { if case .uncopyable = $0.state { true } else { false } }
        for offer in known {
            guard let depth = keys.firstIndex(of: offer.branch.key), isCurrent(offer.history, depth, request) else {
                continue
            }
            if request.requirements.isRepeat, offer.history.hasAbortedStep(of: request.user.build) { continue }
            let source = request.sources[depth]
            guard !source.isWithheld else { continue }
            if !source.allowsSecrets, !offer.history.mark.isReadable(withAccessTo: request.provenSources) {
                dropped = dropped ?? .forbidden(source.mount.scope)
            } else if !search.mayTry(offer) {
                let hasArrived =
                    offer.holder.node != selfID && hasSnapshot(containing: offer.history, of: offer.branch.key)
                if !hasArrived { dropped = .transferFailed(offer.holder) }
            } else if offer.snapshot == nil || !uncopyable.contains(where: { $0.history.contains(offer.history) }) {
                options.append(Option(place: .offer(offer), history: offer.history, depth: depth))
            }
        }
        var empty = MountHistory()
        empty.generation = request.sources[0].generation.stamp
        options = options.filter { $0.offer != nil || isCurrent($0.history, 0, request) }
        return (options + [Option(place: .empty, history: empty, depth: keys.count)], dropped)
    }

    /// Whether a state may have outputs of other sources than those of the step, or of a later one that it runs again for.
    private func mayHaveOtherOutputs(_ option: Option, for request: BranchRequest, _ search: BranchSearch) -> Bool {
        if case .empty = option.place { return false }
        if search.avoids(option.history, directory: option.directory?.id) { return true }
        guard !request.requirements.emptied.isEmpty, request.requirements.required.isEmpty else { return false }
        return option.history.head != nil && option.history.builds.entries.map(\.key) != [request.user.build]
    }

    /// Returns the known states of the mounts that are withheld from a step.
    ///
    /// A scope may have copied one while the mount was shared, and that copy has the same files.
    private func withheldHistories(for request: BranchRequest, _ search: BranchSearch) -> [MountHistory] {
        let keys: [Digest] = request.sources.filter(\.isWithheld).map(\.mount.key)
        return branches.filter { keys.contains($0.id.key) }.map(\.history)
            + search.offers.filter { keys.contains($0.branch.key) }.map(\.history)
    }

    /// Removes the copies of withheld states, which nobody could recognize after the eviction of those.
    private mutating func removeCopies(of withheld: [MountHistory], for request: BranchRequest) {
        let keys: [Digest] = request.sources.filter { !$0.isWithheld }.map(\.mount.key)
        for branch in branches where keys.contains(branch.id.key) && branch.isUnused {
            if withheld.contains(where: branch.history.overlaps) { remove(branch.id) }
        }
    }

    /// A build keeps its own branch when another one resets the mount, or its earlier steps would have to run again.
    private func isCurrent(_ history: MountHistory, _ depth: Int, _ request: BranchRequest) -> Bool {
        !request.sources[depth].generation.supersedes(history)
            || depth == 0 && !request.hasReset && history.builds[request.user.build] > 0
    }

    /// Returns the options from the best to the worst; of equal states, the cheapest comes first.
    private func ranked(_ options: [Option], for request: BranchRequest) -> [Option] {
        // A history may have forgotten the step's project, which the one that it continues still knows.
        let current = options.filter { option in
            option.history.head == nil
                || !options.contains { other in
                    (other.offer?.snapshot != nil || other.offer?.state == .idle)
                        && other.history.time > option.history.time
                        && other.history.contains(option.history)
                        && !isHeld(option, by: request.user.build)
                }
        }
        return current.enumerated().map { (rank: rank(of: $1, request) + [~UInt64($0)], option: $1) }
            .sorted { $1.rank.lexicographicallyPrecedes($0.rank) }.map(\.option)
    }

    private func rank(of option: Option, _ request: BranchRequest) -> [UInt64] {
        let (history, user) = (option.history, request.user)
        let cost: UInt64 =
            switch option.place {
            case .directory(let branch): branch.holders.isEmpty ? 0 : 1
            case .offer(let offer) where offer.snapshot == nil: 5
            case .offer(let offer): offer.holder.node == selfID ? 2 : offer.holder == .bucket ? 4 : 3
            case .empty: 6
            }
        // A directory that steps have only read must not hide an ancestor's files.
        let common = [history.head == nil ? 0 : ~UInt64(option.depth)]
        guard !request.isSingleBranch else { return common + [history.time, ~cost] }
        return request.requirements.preferred.map { history.contains($0) ? 1 : 0 }
            + [isHeld(option, by: user.build) ? .max : history.builds[user.build]] + common
            + [history.users[user.step], history.users[user.project], history.time, ~cost]
    }

    private func isHeld(_ option: Option, by build: UInt64) -> Bool {
        option.directory?.holders.contains { $0.build == build } ?? false
    }

    /// Whether no other node can have anything better, unless another build has used the mount at the same time.
    private func continuesBuild(_ option: Option, _ request: BranchRequest) -> Bool {
        guard case .directory = option.place else { return false }
        return (isHeld(option, by: request.user.build) || option.history.builds[request.user.build] > 0)
            && request.requirements.preferred.allSatisfy(option.history.contains)
    }

    /// Returns the required writes that the best state lacks; it keeps the newest, so that repairs converge.
    private func missingWrites(of request: BranchRequest, in options: [Option]) -> [MountWrite] {
        let required = request.requirements.required
        let kept = options.map { option in required.map { option.history.contains($0) ? 1 : 0 } }
            .max { $0.lexicographicallyPrecedes($1) }
        return zip(required, kept ?? []).filter { $1 == 0 }.map(\.0)
    }

    // MARK: Steps of other builds

    /// Whether the step can get an option without waiting for the end of another step.
    private func isAvailable(_ option: Option, to request: BranchRequest, at now: Duration) -> Bool {
        switch option.place {
        case .empty: true
        case .offer(let offer): offer.snapshot != nil || offer.state == .idle
        case .directory(let branch): canShare(branch, request) && !isOverdue(branch, for: request, at: now)
        }
    }

    private func canShare(_ branch: Branch, _ request: BranchRequest) -> Bool {
        branch.holders.isEmpty || !request.isExclusive && !branch.holders.contains(where: \.isExclusive)
    }

    /// Whether new builds avoid a busy directory, so that it becomes idle and gets a snapshot.
    private func isOverdue(_ branch: Branch, for request: BranchRequest, at now: Duration) -> Bool {
        guard let since = branch.unsavedSince, branch.hasWriters, request.writes, wantsSnapshots(branch),
            canSave(branch, at: now), branch.history.builds[request.user.build] == 0
        else { return false }
        return now - since > (branch.record.snapshot == nil ? Self.unsavedMax.first : Self.unsavedMax.later)
            && branches.count { $0.id.key == branch.id.key && $0.hasWriters } < Self.busyDirectoriesMax
    }

    /// What a step does when it cannot get its best option at once.
    private enum BusyAction {
        /// Use the busy directory, because no other state has the writes.
        case join
        case move(PeerID)
        /// Wait for at most that long; nil for as long as a step of the same build takes.
        case wait(Duration?)
    }

    private func action(whenBusy best: Option, or fallback: Option?, _ request: BranchRequest) -> BusyAction {
        // Without a preferred write, its step would run again for a later one.
        let loses = request.requirements.preferred.contains {
            best.history.contains($0) && fallback?.history.contains($0) != true
        }
        let isUncopyable = request.isSingleBranch && best.offer.map { $0.state != .busy } == true
        guard let fallback, !loses, !isUncopyable else {
            if case .directory(let branch) = best.place {
                return canShare(branch, request)
                    ? .join : .wait(isHeld(best, by: request.user.build) ? nil : Self.waitMax.here)
            }
            // A step in an ancestor's directory would write to that scope.
            if request.requirements.mayMove, best.depth == 0, let node = best.offer?.holder.node { return .move(node) }
            return .wait(best.offer?.state == .busy ? Self.waitMax.elsewhere : .zero)
        }
        guard !request.isSingleBranch else { return .wait(best.offer == nil ? nil : Self.waitMax.elsewhere) }
        // As with buildkitd, only a `locked` step waits.
        guard case .directory = best.place, request.sharing == .locked else { return .wait(.zero) }
        guard !isHeld(best, by: request.user.build) else { return .wait(nil) }
        if let layer = fallback.offer?.snapshot?.layer { return .wait(.milliseconds(layer.bytes / Self.copyRate)) }
        guard case .empty = fallback.place else { return .wait(.zero) }
        return .wait(min(.seconds(best.history.longestStepSeconds), Self.waitMax.here))
    }

    // MARK: Taking a branch

    private mutating func take(
        _ option: Option, for request: BranchRequest, skipping skipped: BranchReason.Skipped?,
        _ search: inout BranchSearch, at now: Duration
    ) -> BranchDecision {
        let holder = Branch.User(
            step: request.step, build: request.user.build, command: request.user.step, writes: request.writes,
            isExclusive: request.isExclusive)
        var reason = BranchReason(basis: basis(of: option, request), skipped: skipped)
        if case .forbidden = skipped, reason.basis != .empty { reason.skipped = nil }
        switch option.place {
        case .directory(let branch):
            guard isReady(branch, for: request, at: now) else {
                return .wait(Self.waitMax.here, holder: .node(selfID), isForSnapshot: true)
            }
            update(branch.id) { $0.holders.append(holder) }
            return .granted(branch.id, .none, reason)
        case .empty:
            let id = add(BranchRecord(mount: request.mount, directory: option.history), phase: .restoring, at: now)
            update(id) { $0.holders = [holder] }
            return .granted(id, .create, reason)
        case .offer(let offer):
            search.attempted(offer)
            guard var snapshot = offer.snapshot else { return .save(offer) }
            guard offer.holder.node == selfID else { return .fetch(offer) }
            if option.depth > 0 { snapshot.history.generation = request.sources[0].generation.stamp }
            return .granted(restore(snapshot, for: holder, request, at: now), .restore(snapshot.layer), reason)
        }
    }

    /// Whether the step can enter a directory now; if not, a snapshot or a restore is in progress.
    private mutating func isReady(_ branch: Branch, for request: BranchRequest, at now: Duration) -> Bool {
        guard request.writes else { return branch.phase != .restoring }
        // The build that wrote last may need its state again while this step has the directory.
        let isOfOtherBuild: Bool = branch.history.builds.entries.last?.key != request.user.build
        // A single-branch mount returns to this snapshot if the step is interrupted.
        if request.isSingleBranch || wantsSnapshots(branch) && isOfOtherBuild {
            save(branch.id, isRequired: true, at: now)
        }
        if self[branch.id]?.phase == .saving(isRequired: false) { effects.append(.cancelSnapshot(branch.id)) }
        return self[branch.id]?.phase == .ready
    }

    /// Gives a snapshot to a directory that has nothing to lose, because changing that is faster than a new copy.
    private mutating func restore(
        _ snapshot: MountSnapshot, for holder: Branch.User, _ request: BranchRequest, at now: Duration
    ) -> BranchID {
        let record = BranchRecord(mount: request.mount, directory: snapshot.history, snapshot: snapshot)
        let free = branches.filter { $0.id.key == request.mount.key && $0.record.hasDirectory && $0.isUnused }
        let earlier = free.filter { snapshot.history.contains($0.history) }.max { $0.history.time < $1.history.time }
        let old = earlier ?? free.filter { !$0.hasUnsavedWrites }.min { $0.lastUsed < $1.lastUsed }
        let id = old?.id ?? add(record, phase: .restoring, at: now)
        // Under its old ID, the directory's next write would claim that the history has its earlier ones.
        let writer = earlier?.writer ?? newWriter()
        var next = Branch(id: id, record: record, writer: writer, phase: .restoring, holders: [holder], lastUsed: now)
        next.writeCount = earlier?.writeCount ?? 0
        next.isContended = branches.contains { $0.id.key == id.key && $0.isContended }
        // The old snapshot is pinned under its new name before this branch releases it.
        if let old, let former = old.record.snapshot, !snapshot.history.replaces(former.history) {
            update(id) { $0.holders = [holder] }
            let kept = add(BranchRecord(mount: old.mount, snapshot: former), at: now)
            update(kept) { $0.isOffered = old.isOffered }
            if !old.isOffered { effects.append(.wake(kept, .settle, after: settings.replicaDelay)) }
        }
        update(id) { $0 = next }
        removeSuperseded(by: id)
        return id
    }

    private func basis(of option: Option, _ request: BranchRequest) -> BranchReason.Basis {
        let history = option.history
        if history.head == nil { return .empty }
        if option.depth > 0 { return .inherited(request.sources[option.depth].mount.scope) }
        if history.builds[request.user.build] > 0 { return .sameBuild }
        if !request.requirements.required.isEmpty { return .requiredWrites }
        return history.users[request.user.project] > 0 ? .sameProject : .latest
    }

    private mutating func removeBranches(before source: BranchRequest.Source, at now: Duration) {
        for branch in branches
        where branch.id.key == source.mount.key && source.generation.supersedes(branch.history)
            && branch.isUnused && now - branch.lastUsed > Self.resetGracePeriod
        {
            remove(branch.id)
        }
    }
}

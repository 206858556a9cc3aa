internal import ClusterModel
internal import OCI

/// The branches of cache mounts on one node: decides when they are saved, synced, replicated and removed.
///
/// `BranchTable+Choice.swift` decides which branch a step gets. See docs/dev/decisions/002-cache-mounts.md.
struct BranchTable: Sendable {
    enum Timer: Hashable, Sendable {
        /// The directory has had no writer for `MountSettings.snapshotDelay`.
        case snapshot
        /// `MountSettings.replicaDelay` has passed since a write or a snapshot.
        case settle
    }

    enum Event: Sendable {
        /// A step has ended, or has not started after all.
        case released(step: Int)
        /// A step has given a directory back before its start, and chooses another one.
        case declined(BranchID, step: Int)
        /// A step has started and has no result; `isInterrupted` if its node knows that the cluster is the cause.
        case aborted(step: Int, isInterrupted: Bool)
        /// A step has written too much to the directory.
        case discarded(BranchID)
        case restored(BranchID)
        case restoreFailed(BranchID)
        /// A peer, the bucket, a drain or a descendant scope needs a snapshot.
        case snapshotWanted(BranchID)
        case snapshotStored(BranchID, LayerDescriptor)
        case snapshotFailed(BranchID, reason: String, isPermanent: Bool)
        case snapshotCancelled(BranchID)
        /// The layer was damaged, and is no longer in the store.
        case layerLost(Digest)
        /// The layer of another node's or the bucket's snapshot has arrived.
        case snapshotFetched(MountName, MountSnapshot)
        /// The file system was synced after the directory had reached this state.
        case synced(BranchID, head: RecentValues.Entry?)
        /// Another holder of this mount is gone, and may have had the only other copy.
        case holderLost(key: Digest)
        case timer(BranchID, Timer)
        /// Garbage collection or `prune` removes the branch, unless it is in use.
        case evicted(BranchID)
    }

    enum Effect: Hashable, Sendable {
        /// Write the state file, and remove the directory if the record has none and it is not `Branch.isChanging`.
        case persist(BranchID, BranchRecord, isChanging: Bool)
        case remove(BranchID)
        case takeSnapshot(BranchID)
        case cancelSnapshot(BranchID)
        case sync(BranchID, head: RecentValues.Entry?)
        case offerReplica(BranchID)
        case wake(BranchID, Timer, after: Duration)
    }

    /// The number of branches of one mount beyond which the least recently used are removed.
    static let branchesMax = 32
    /// The delays before a failed snapshot is tried again.
    private static let retryDelays = (permanent: Duration.seconds(300), other: Duration.seconds(10))

    let selfID: PeerID
    let settings: MountSettings
    /// Whether the node has peers or a bucket; otherwise only contention makes it take snapshots.
    var isShared = false
    /// In the order of their creation.
    var branches: [Branch] = []
    /// What the shell has yet to do, in this order.
    var effects: [Effect] = []
    private var random: SplitMix64

    /// Continues with the branches that an earlier process has left.
    init(selfID: PeerID, settings: MountSettings, found: [(BranchID, BranchRecord)], seed: UInt64, at now: Duration) {
        self.selfID = selfID
        self.settings = settings
        random = SplitMix64(seed: seed)
        for (id, record) in found {
            var branch = Branch(id: id, record: record, writer: random.next(), lastUsed: now)
            if branch.hasUnsavedWrites { branch.unsavedSince = now }
            branches.append(branch)
            if branch.hasUnsavedWrites || !record.isSynced {
                effects.append(.wake(id, .snapshot, after: settings.replicaDelay))
            }
        }
    }

    subscript(id: BranchID) -> Branch? { index(of: id).map { branches[$0] } }

    /// Searches by index, because a closure over the elements would copy each of them.
    private func index(of id: BranchID) -> Int? { branches.indices.first { branches[$0].id == id } }

    /// Returns the branches of some mounts.
    func branches(of keys: [Digest]) -> [Branch] {
        branches.indices.filter { keys.contains(branches[$0].id.key) }.map { branches[$0] }
    }

    /// Returns what other nodes and scopes can get of these mounts.
    func offers(of keys: [Digest], at now: Duration) -> [BranchOffer] {
        branches(of: keys).flatMap { branch -> [BranchOffer] in
            var offers = branch.record.snapshot.map { [offer($0.history, .snapshot($0.layer), of: branch)] } ?? []
            guard branch.hasUnsavedWrites, !branch.isDiscarded else { return offers }
            let state: BranchOffer.State =
                if settings.isLocal(branch.mount.id) {
                    .uncopyable("--local-cache-mount names it")
                } else if let failure = branch.failure, failure.isPermanent {
                    .uncopyable(failure.reason)
                } else {
                    branch.hasWriters || !canSave(branch, at: now) ? .busy : .idle
                }
            offers.append(offer(branch.history, state, of: branch))
            return offers
        }
    }

    private func offer(_ history: MountHistory, _ state: BranchOffer.State, of branch: Branch) -> BranchOffer {
        BranchOffer(holder: .node(selfID), branch: branch.id, history: history, state: state)
    }

    // MARK: Events

    mutating func handle(_ event: Event, at now: Duration) {
        switch event {
        case .released(let step):
            let held: [BranchID] = branches.indices.filter { branches[$0].holders.contains { $0.step == step } }.map {
                branches[$0].id
            }
            for id in held { release(id, by: step, at: now) }
        case .declined(let id, let step):
            // With snapshots, the next such step can start from the state before the other build.
            update(id) { $0.isContended = true }
            release(id, by: step, at: now)
        case .aborted(let step, let isInterrupted): abort(step, isInterrupted: isInterrupted)
        case .discarded(let id): update(id) { $0.isDiscarded = true }
        case .restored(let id):
            update(id) {
                $0.phase = .ready
                $0.lastUsed = now
            }
        case .restoreFailed(let id):
            update(id) {
                $0.phase = .ready
                $0.holders = []
                $0.record.directory = nil
            }
        case .snapshotWanted(let id): save(id, isRequired: true, at: now)
        case .snapshotStored(let id, let layer): stored(layer, of: id)
        case .snapshotFailed(let id, let reason, let isPermanent):
            let delay = isPermanent ? Self.retryDelays.permanent : Self.retryDelays.other
            update(id) {
                $0.phase = .ready
                $0.failure = Branch.Failure(reason: reason, isPermanent: isPermanent, retry: now + delay)
                // Every copy of it would outgrow the limit in the same way.
                if isPermanent { $0.record.snapshot = nil }
            }
        case .snapshotCancelled(let id):
            update(id) { $0.phase = .ready }
            effects.append(.wake(id, .snapshot, after: settings.snapshotDelay))
        case .layerLost(let layer):
            for branch in branches where branch.record.layer == layer { update(branch.id) { $0.record.snapshot = nil } }
        case .snapshotFetched(let mount, let snapshot): keep(snapshot, of: mount, at: now)
        case .synced(let id, let head):
            guard let branch = self[id], !branch.hasWriters, branch.phase != .restoring, branch.history.head == head
            else { return }
            update(id) { $0.record.isSynced = true }
        case .holderLost(let key):
            let saved: [Branch] = branches.filter { $0.id.key == key && $0.record.snapshot != nil }
            guard let newest = saved.max(by: { $0.history.time < $1.history.time }) else { return }
            update(newest.id) { $0.isOffered = false }
            effects.append(.wake(newest.id, .settle, after: settings.replicaDelay))
        case .timer(let id, let timer): fired(timer, of: id, at: now)
        case .evicted(let id): if self[id]?.isUnused == true { remove(id) }
        }
    }

    private mutating func release(_ id: BranchID, by step: Int, at now: Duration) {
        guard let holder = self[id]?.holders.first(where: { $0.step == step }) else { return }
        update(id) { branch in
            branch.holders.removeAll { $0.step == step }
            branch.lastUsed = now
            if let began = holder.began, holder.writes {
                let seconds = UInt32(clamping: (now - began).components.seconds)
                let longest = max(seconds, branch.history.longestStepSeconds)
                branch.record.directory?.longestStepSeconds = longest
                branch.unsavedSince = branch.unsavedSince ?? now
            }
        }
        if self[id]?.hasWriters == false { effects.append(.wake(id, .snapshot, after: settings.snapshotDelay)) }
    }

    private mutating func fired(_ timer: Timer, of id: BranchID, at now: Duration) {
        guard let branch = self[id] else { return }
        switch timer {
        case .snapshot:
            // Each release sets a timer, and only the last one counts.
            guard !branch.hasWriters, now - branch.lastUsed >= settings.snapshotDelay else { return }
            if wantsSnapshots(branch) { save(id, isRequired: false, at: now) }
            effects.append(.wake(id, .settle, after: settings.replicaDelay))
        case .settle:
            if branch.record.snapshot != nil, !branch.isOffered {
                update(id) { $0.isOffered = true }
                effects.append(.offerReplica(id))
            }
            guard branch.record.hasDirectory, !branch.record.isSynced, !branch.hasWriters,
                now - branch.lastUsed >= settings.replicaDelay
            else { return }
            effects.append(.sync(id, head: branch.history.head))
        }
    }

    // MARK: Interrupted steps

    /// Drops the directories of an interrupted step.
    ///
    /// After a failure or a cancellation they stay, as with buildkitd. But only a later start shows whether the cluster
    /// was the cause, so their histories name the build.
    private mutating func abort(_ step: Int, isInterrupted: Bool) {
        for branch in branches {
            guard let holder = branch.holders.first(where: { $0.step == step && $0.writes }) else { continue }
            // The next snapshot would replace the last complete state.
            let returnsToSnapshot: Bool = settings.isSingleBranch(branch.mount.id) && branch.record.snapshot != nil
            update(branch.id) {
                $0.record.directory?.noteAbortedStep(of: holder.build)
                if isInterrupted || returnsToSnapshot { $0.isDiscarded = true }
            }
        }
    }

    /// Drops what the aborted steps of a build have left in a mount, once the cluster repeats work of that build.
    mutating func dropAbortedWrites(before request: BranchRequest) {
        guard request.requirements.isRepeat else { return }
        for branch in branches where branch.id.key == request.mount.key {
            guard branch.history.hasAbortedStep(of: request.user.build) else { continue }
            if branch.phase == .saving(isRequired: false) { effects.append(.cancelSnapshot(branch.id)) }
            update(branch.id) {
                if $0.record.snapshot?.history.hasAbortedStep(of: request.user.build) == true, $0.phase != .restoring {
                    $0.record.snapshot = nil
                }
                $0.isDiscarded = $0.record.hasDirectory
            }
        }
    }

    /// Whether an earlier start of a step may still be writing to its mount on this node.
    func hasEarlierStart(of request: BranchRequest) -> Bool {
        guard request.requirements.isRepeat else { return false }
        return branches.filter { $0.id.key == request.mount.key }.flatMap(\.holders).contains {
            $0.build == request.user.build && $0.command == request.user.step && $0.writes && $0.began != nil
        }
    }

    // MARK: Snapshots

    func wantsSnapshots(_ branch: Branch) -> Bool {
        isShared || branch.isContended || settings.isSingleBranch(branch.mount.id)
    }

    /// Whether a snapshot would have new writes, and may be tried.
    func canSave(_ branch: Branch, at now: Duration) -> Bool {
        branch.hasUnsavedWrites && !branch.isDiscarded && !settings.isLocal(branch.mount.id)
            && branch.failure.map { $0.retry <= now } ?? true
    }

    /// Starts a snapshot, unless a step writes to the directory.
    mutating func save(_ id: BranchID, isRequired: Bool, at now: Duration) {
        guard let branch = self[id], !branch.hasWriters, canSave(branch, at: now) else { return }
        switch branch.phase {
        case .restoring: return
        case .saving(let wasRequired): update(id) { $0.phase = .saving(isRequired: wasRequired || isRequired) }
        case .ready:
            update(id) { $0.phase = .saving(isRequired: isRequired) }
            effects.append(.takeSnapshot(id))
        }
    }

    private mutating func stored(_ layer: LayerDescriptor, of id: BranchID) {
        guard let branch = self[id], case .saving = branch.phase else {
            preconditionFailure("branch \(id) has a snapshot that it was not taking")
        }
        precondition(!branch.hasWriters, "a step wrote to branch \(id) during its snapshot")
        guard !branch.isDiscarded else { return update(id) { $0.phase = .ready } }
        update(id) {
            $0.phase = .ready
            $0.record.snapshot = MountSnapshot(history: branch.history, layer: layer)
            $0.failure = nil
            $0.unsavedSince = nil
            $0.isOffered = false
        }
        removeSuperseded(by: id)
        effects.append(.wake(id, .settle, after: settings.replicaDelay))
    }

    /// Keeps a snapshot as a branch without a directory, unless another snapshot here contains it.
    private mutating func keep(_ snapshot: MountSnapshot, of mount: MountName, at now: Duration) {
        guard !hasSnapshot(containing: snapshot.history, of: mount.key) else { return }
        removeSuperseded(by: add(BranchRecord(mount: mount, snapshot: snapshot), at: now))
    }

    /// Whether a snapshot here is that one, or continues it and has the same readers.
    func hasSnapshot(containing history: MountHistory, of key: Digest) -> Bool {
        branches(of: [key]).contains { $0.record.snapshot?.history.replaces(history) == true }
    }

    /// Removes the branches without a directory whose snapshots that of `id` replaces.
    mutating func removeSuperseded(by id: BranchID) {
        guard let newer = self[id]?.record.snapshot?.history else { return }
        for old in branches(of: [id.key])
        where old.id != id && !old.record.hasDirectory && old.isUnused
            && newer.replaces(old.history)
        {
            if !old.isOffered { update(id) { $0.isOffered = false } }
            remove(old.id)
        }
    }

    // MARK: Branches

    mutating func add(_ record: BranchRecord, phase: Branch.Phase = .ready, at now: Duration) -> BranchID {
        let others = branches(of: [record.mount.key])
        if others.count >= Self.branchesMax,
            let oldest = others.filter(\.isUnused).min(by: { $0.lastUsed < $1.lastUsed })
        {
            remove(oldest.id)
        }
        var id: BranchID
        repeat {
            id = BranchID(key: record.mount.key, number: UInt32(truncatingIfNeeded: random.next()))
        } while self[id] != nil
        branches.append(Branch(id: id, record: record, writer: newWriter(), phase: phase, lastUsed: now))
        persist(branches[branches.count - 1])
        return id
    }

    mutating func newWriter() -> UInt64 { random.next() }

    /// Changes a branch and persists its record; one with neither a directory nor a snapshot is removed.
    mutating func update(_ id: BranchID, _ change: (inout Branch) -> Void) {
        guard let index = index(of: id) else { return }
        let old = branches[index]
        change(&branches[index])
        if branches[index].isDiscarded, branches[index].isUnused {
            branches[index].record.directory = nil
            branches[index].isDiscarded = false
        }
        if old.record.hasDirectory, !branches[index].record.hasDirectory {
            branches[index].failure = nil
            branches[index].unsavedSince = nil
        }
        let new = branches[index]
        guard new.record.hasDirectory || new.record.snapshot != nil else { return remove(id) }
        if new.record != old.record || new.isChanging != old.isChanging { persist(new) }
    }

    /// A directory that a crash leaves half restored or half written must not be used.
    private mutating func persist(_ branch: Branch) {
        var record = branch.record
        if branch.isChanging { record.directory = nil }
        effects.append(.persist(branch.id, record, isChanging: branch.isChanging))
    }

    mutating func remove(_ id: BranchID) {
        branches.removeAll { $0.id == id }
        effects.append(.remove(id))
    }
}

extension MountHistory {
    /// Whether every step that can use the other history can use this one instead.
    func replaces(_ other: MountHistory) -> Bool {
        contains(other) && generation.id == other.generation.id && other.mark.covers(mark)
    }
}

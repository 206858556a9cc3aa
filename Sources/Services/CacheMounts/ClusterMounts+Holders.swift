package import CacheMap
internal import Cluster
package import ClusterModel
package import Gossip
internal import OCI
internal import Synchronization
internal import Tasks
internal import Telemetry
internal import Transfer
internal import Worker

/// The result of a `MountSearch`.
struct FoundHolders: Sendable {
    /// The statuses of other nodes; nil for one that was needed and did not respond.
    var statuses: [(PeerID, MountStatus?)] = []
    /// Further holders, whose writes those nodes or this one have too.
    var skipped: [PeerID] = []
}

/// Finds the holders of cache mounts, and lets others find this node: the shell of `MountSearch` and `MountRegister`.
extension ClusterMounts {
    /// The minimum interval at which an idle node that is asked registers again, because an arbiter may be new.
    private static let refreshInterval = Duration.seconds(30)

    /// This node's part in one mount.
    struct Holding {
        var state: HolderState
        /// Its keys in the cache map; empty after the last replica is removed.
        var keys: [CacheKey] = []
        /// The time at which the arbiters last got `state`.
        var registered: ContinuousClock.Instant?
        /// The number of steps that are looking for writes or entering a directory.
        var users = 0
        var isReviewScheduled = false
    }

    struct Holders {
        var arbiters: MountArbiters
        var register = MountRegister()
        var own: [String: Holding] = [:]
        var lastNumber: UInt64 = 0

        /// Returns the keys for the cache map; if they are too many, those of the newest states and `overflowKeys`.
        func keys(atMost countMax: Int) -> Set<CacheKey> {
            let all = own.values.sorted { $0.state.number > $1.state.number }.flatMap(\.keys)
            guard all.count > countMax else { return Set(all) }
            return Set(all.prefix(countMax)).union(HolderState.overflowKeys)
        }

        /// Changes this node's state; returns whether it differs.
        ///
        /// `mount` is nil if the node has no replica.
        fileprivate mutating func set(
            _ idle: MountVersion?, for key: String, _ mount: (id: String, scope: CacheScope)?
        )
            -> Bool
        {
            if let old = own[key], old.state.idle == idle, old.keys.isEmpty == (mount == nil) { return false }
            // The clock makes the numbers grow across restarts.
            lastNumber = max(lastNumber + 1, UnixTime.milliseconds)
            let state = HolderState(number: lastNumber, idle: idle)
            var holding = own[key] ?? Holding(state: state)
            (holding.state, holding.registered, holding.keys) = (state, nil, [])
            if let mount {
                let placementKey = ClusterMounts.placementKey(of: mount.id, in: mount.scope)
                holding.keys = [HolderState.holderKey(of: key), placementKey] + state.idleKeys
            }
            own[key] = holding
            return true
        }
    }

    /// Returns the key under which the cache map lists the nodes that have a mount with this id.
    ///
    /// A coordinator knows no more of a mount than its id and scope.
    package static func placementKey(of id: String, in scope: CacheScope) -> CacheKey {
        CacheKey(Digest.of("cache mount with id \(id)".utf8)).scoped(scope)
    }

    package func memberChanged(_ change: MemberChange) async {
        let (member, now) = (change.member, dialer.clock.elapsed)
        guard member.id != dialer.selfID else { return }
        holders.withLock {
            let isReturn = member.isUp && [.returned, .restarted].contains(change.kind)
            $0.arbiters.update(member.id, boot: member.isUp ? member.bootID : nil, isReturn: isReturn, at: now)
            if !member.isUp { $0.register.remove(member.id) }
        }
    }

    // MARK: Searches

    /// Returns the statuses of nodes that together have all finished writes to a mount, and registers this node's state.
    ///
    /// The result is incomplete if the task is cancelled, or with `onlyRegisters`, which waits only for the arbiters.
    @discardableResult
    func findHolders(of key: String, onlyRegisters: Bool = false) async -> FoundHolders {
        let (selfID, now) = (dialer.selfID, dialer.clock.elapsed)
        let live = Set(dialer.livePeerIDs + [selfID])
        guard live.count > 1 else { return FoundHolders() }
        var (state, arbiters) = holders.withLock {
            ($0.own[key]?.state, $0.arbiters.choose(for: Self.name(of: key), among: live, at: now))
        }
        if onlyRegisters { arbiters.returned = [] }
        var (search, statuses) = (
            MountSearch(selfID: selfID, live: live, arbiters: arbiters), [(PeerID, MountStatus?)]()
        )
        // Each node is asked once. Nil ends the wait for members that have just returned.
        let (answers, feed) = AsyncStream.makeStream(of: (PeerID, MountStatus?)?.self)
        if !arbiters.returned.isEmpty {
            jobs.start {
                try? await Task.sleep(for: MountClient.silenceTimeout)
                feed.yield(nil)
            }
        }
        var iterator = answers.makeAsyncIterator()
        while !search.isComplete {
            for node in search.next() {
                let told = search.asksAll || arbiters.all.contains(node) ? state : nil
                let lists = !onlyRegisters && arbiters.settled.contains(node)
                // The call outlives the search, so that a slow arbiter gets the state too.
                jobs.start(for: BuildTraceContext.current) {
                    feed.yield((node, await self.ask(node, about: key, telling: told, lists: lists)))
                }
                if jobs.isStopped { feed.yield((node, nil)) }
            }
            guard let answer = await iterator.next() else { return FoundHolders() }
            switch answer {
            case nil: search.stopWaitingForReturned()
            case (let node, nil)?: search.callFailed(node)
            case (let node, let status?)?:
                search.receive(status.version, onlyRegisters ? MountListing() : status.listing, from: node)
                if node != selfID { statuses.append((node, status)) }
            }
        }
        holders.withLock { [state] in if $0.own[key]?.state == state { $0.own[key]?.registered = .now } }
        return FoundHolders(statuses: statuses + search.missing.map { ($0, nil) }, skipped: search.skipped)
    }

    private func ask(_ node: PeerID, about key: String, telling state: HolderState?, lists: Bool) async -> MountStatus?
    {
        guard node != dialer.selfID else { return await status(of: key, lists: lists) }
        return await peers.find(key, generation(of: key), at: node, telling: state, lists: lists)
    }

    /// Registers a peer's state at this arbiter.
    ///
    /// Any scope can fill the register, so the node gives no listing until the cache map has the dropped holders.
    func store(_ state: HolderState, of peer: PeerID, for key: String) {
        let (selfID, now) = (dialer.selfID, dialer.clock.elapsed)
        holders.withLock { if $0.register.store(state, of: peer, for: key) { $0.arbiters.unsettle(selfID, at: now) } }
    }

    /// Returns this node's status, with its listing as an arbiter unless it has just started.
    func status(of key: String, lists: Bool) async -> MountStatus {
        var status = status(of: key)
        let (selfID, now) = (dialer.selfID, dialer.clock.elapsed)
        guard lists, holders.withLock({ $0.arbiters.isSettled(selfID, at: now) }) else { return status }
        let (registered, members) = holders.withLock { ($0.register[key], $0.arbiters.members) }
        status.listing = await digests.read { digests in
            MountListing(of: key, registered: registered, peers: members.filter { $0 != selfID }) { peer, key in
                digests.position(of: peer) == nil ? nil : digests.mayHold(peer, key)
            }
        }
        return status
    }

    // MARK: This node's state

    /// Keeps this node active in a step's mount while `body` runs; a step in a directory does the same.
    func whileActive<Value>(for use: CacheMountUse, _ body: () async throws -> Value) async throws -> Value {
        guard settings.isShared(use.id) else { return try await body() }
        let key = use.key
        let hasChanged = holders.withLock { holders in
            defer { holders.own[key]?.users += 1 }
            return holders.set(nil, for: key, (use.id, use.scope))
        }
        defer {
            holders.withLock { $0.own[key]?.users -= 1 }
            scheduleReview(of: key)
        }
        if hasChanged { await publishHoldings() }
        return try await body()
    }

    /// Tells the arbiters this node's state, unless they have it.
    func register(_ key: String) async {
        let isDue = holders.withLock { holders in
            guard let holding = holders.own[key] else { return false }
            guard let time = holding.registered else { return true }
            return holding.state.idle != nil && time + Self.refreshInterval < .now
        }
        if isDue { await findHolders(of: key, onlyRegisters: true) }
    }

    /// Derives this node's state from its replicas, and makes it known.
    func review(_ key: String) async {
        if updateHolding(of: key) { await publishHoldings() }
        await register(key)
        holders.withLock { if $0.own[key]?.keys.isEmpty == true { $0.own[key] = nil } }
    }

    /// Reviews a mount after a delay, and again for as long as this node is active and has peers.
    func scheduleReview(of key: String) {
        let begins = holders.withLock { holders in
            defer { holders.own[key]?.isReviewScheduled = true }
            return holders.own[key]?.isReviewScheduled == false
        }
        guard begins else { return }
        jobs.start { [self] in
            let delay = max(settings.warmReplicaDelay, MountClient.pollInterval)
            guard (try? await Task.sleep(for: delay)) != nil else { return }
            holders.withLock { $0.own[key]?.isReviewScheduled = false }
            await review(key)
            let isActive = holders.withLock { $0.own[key]?.state.idle == nil }
            if isActive, !dialer.livePeers.isEmpty { scheduleReview(of: key) }
        }
    }

    /// Publishes the replicas that an earlier process left; the arbiters are told when a peer first asks.
    package func start() async {
        for key in Set(all.map(\.directory.key)) { _ = updateHolding(of: key) }
        await publishHoldings()
    }

    /// Returns whether the state has changed; a node is idle if its version is all that its status would tell.
    private func updateHolding(of key: String) -> Bool {
        holders.withLock { holders in
            let states = all.filter { $0.directory.key == key }.map(\.state).filter { settings.isShared($0.id) }
            guard holders.own[key].map({ $0.users == 0 }) ?? !states.isEmpty else { return false }
            guard let first = states.first else { return holders.set(MountVersion(), for: key, nil) }
            // Read after the steps: one that has left its directory has committed.
            let isSaved = !replicas(of: key).contains(where: \.state.hasUnsavedWrites)
            let status = status(of: key)
            let isIdle =
                states.allSatisfy(\.steps.isEmpty) && isSaved && !status.hasUnfinishedFiles
                && status.conflictingCommands.isEmpty
            return holders.set(isIdle ? status.version : nil, for: key, (first.id, first.scope))
        }
    }

    private func publishHoldings() async {
        await digests.publish { countMax in self.holders.withLock { $0.keys(atMost: countMax) } }
    }
}

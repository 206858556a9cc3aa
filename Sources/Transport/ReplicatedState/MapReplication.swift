package import ClusterModel

/// Decides when a node calls which peer to replicate its maps (decision 016).
///
/// A writer sends its entries to the witnesses or to every live member, and a reader fetches what it lacks from the
/// witnesses; `Quorums` decides when they are done. Everything else is repaired by a `MapComparison` with a few peers.
/// The members form a ring in the order of their IDs:
///
/// | After | A node compares with |
/// | --- | --- |
/// | its start, or urgent news | its successor and two random members |
/// | a member joined or returned | that member, if it is one of four neighbours, or after a recent broadcast |
/// | a change of the witnesses | the new ones, if this node was a witness or has written recently |
/// | a failed call | that member, while it is live |
/// | the end of a stall | that member, because no other node may have noticed its absence |
/// | `antiEntropyInterval` | a random member |
///
/// The successors carry news to every member, and the random members make that take a logarithmic time.
package struct MapReplication: Sendable {
    /// The time between `Event.intervalElapsed`; it repairs what no event reveals, such as a writer's crash.
    package static let antiEntropyInterval = Duration.seconds(30)
    /// The least time between two rounds of comparisons, and so the delay of a retry.
    static let roundInterval = Duration.seconds(1)
    /// Longer than gossip takes to announce a member, which may have compared its maps just before a broadcast.
    static let recentBroadcastAge = Duration.seconds(10)
    /// Longer than gossip takes to announce the death of several witnesses at once.
    private static let recentWriteAge = Duration.seconds(60)
    private static let fanOut = 3
    /// On each side; more than one, because a neighbour may have failed unnoticed.
    private static let neighbours = 2

    /// What the node knows at the time of an event.
    package struct View {
        /// The live members with this node, in ascending order.
        let members: [PeerID]
        let witnesses: [PeerID]
        /// Whether any map has entries.
        ///
        /// A node without any leaves it to those that have some to call.
        let hasEntries: Bool

        /// `bootIDs` are those of the members, in the same order.
        package init(members: [PeerID], bootIDs: [UInt64], hasEntries: Bool) {
            (self.members, self.hasEntries) = (members, hasEntries)
            witnesses = Quorums.witnesses(among: members, bootIDs: bootIDs)
        }
    }

    package enum Event: Sendable {
        /// This node has written entries, which go to the witnesses, to the `required` members, and perhaps to all.
        ///
        /// Each write and each read has a number of its own.
        case published(UInt64, [MapItem], toAll: Bool, required: [PeerID])
        /// A reader needs all entries of some maps whose writes have been decided.
        case readRequested(UInt64, maps: [String])
        /// The first reply to an `Effect.pull` has arrived.
        case pullAnswered(UInt64, by: PeerID)
        case pulled(UInt64, from: PeerID, isComplete: Bool)
        /// The time of an `Effect.startGrace` has passed.
        case graceElapsed(UInt64)
        /// An `Effect.send` has ended.
        case sent(to: PeerID, isConfirmed: Bool)
        /// A member has joined, restarted, returned or refuted a suspicion.
        case memberAppeared(PeerID)
        /// A member has died or left, or this node's transfers with it may have stalled.
        case memberLost
        /// A member with which this node's transfers stalled is live again.
        case stallEnded(PeerID)
        /// A comparison, started by either side, has brought this node news that all members need soon.
        case learned
        case compared(with: PeerID, isPeerCurrent: Bool)
        case comparisonFailed(with: PeerID)
        /// The delay of an `Effect.wake` has passed.
        case woke
        case intervalElapsed
    }

    package enum Effect: Hashable, Sendable {
        /// Sends the messages in one call, in order, until one fails.
        case send([MapMessage], to: PeerID)
        /// Ends a broadcast: all its recipients have stored it, except for these.
        case finish(UInt64, unconfirmed: [PeerID])
        /// Fetches the entries of some maps that this node lacks.
        case pull(UInt64, maps: [String], from: PeerID)
        /// Sets a timer of `Quorums.gracePeriod`.
        case startGrace(UInt64)
        /// Ends the wait of a read or a write. It has its quorum unless it is `lacking` these witnesses.
        case decide(UInt64, lacking: [PeerID])
        case compare(with: PeerID)
        case wake(after: Duration)
        /// Tells readers that the node has caught up with its cluster since it started.
        case markCurrent
    }

    private struct Broadcast {
        let number: UInt64
        let items: [MapItem]
        /// The members that get it after their call in progress.
        var queued: Set<PeerID>
        var sending: Set<PeerID> = []
        var failed: [PeerID] = []
    }

    private let selfID: PeerID
    private var random: SplitMix64
    /// Whether the node has compared its maps with a current peer, or with all that it first chose.
    package private(set) var isCurrent = false
    private var hasCompared = false

    /// Oldest first.
    ///
    /// Each member has one call at a time, so a broadcast lasts for two calls at most.
    private var broadcasts: [Broadcast] = []
    private var receivers: Set<PeerID> = []
    private var lastBroadcast: MonotonicInstant?
    private var lastWrite: MonotonicInstant?
    private var quorums = Quorums()
    /// As of the last round; a node that starts is alone.
    private var witnesses: [PeerID]

    /// The reasons for comparisons in the next round.
    private var spreads = true
    private var appeared: Set<PeerID> = []
    private var due: Set<PeerID> = []
    private var comparing: Set<PeerID> = []
    private var lastRound: MonotonicInstant?
    private var isWaking = false

    package init(selfID: PeerID, random: SplitMix64) {
        (self.selfID, self.random, witnesses) = (selfID, random, [selfID])
    }

    /// Handles an event.
    ///
    /// `view` is called only when needed, because it takes a time that grows with the cluster.
    package mutating func handle(_ event: Event, at now: MonotonicInstant, view: () -> View) -> [Effect] {
        switch event {
        case .published(let number, let items, let toAll, let required):
            guard !items.isEmpty else { return [.finish(number, unconfirmed: []), .decide(number, lacking: [])] }
            lastWrite = now
            if toAll { lastBroadcast = now }
            return publish(number, items, toAll: toAll, required: required, view())
        case .readRequested(let number, let maps): return read(number, maps, from: view().witnesses)
        case .pullAnswered(let number, let peer):
            quorums.responded(number, peer)
            return []
        case .pulled(let number, let peer, let isComplete):
            return quorums.callEnded(number, peer, hasSucceeded: isComplete)
        case .graceElapsed(let number): return quorums.graceElapsed(number)
        case .sent(let peer, let isConfirmed):
            let effects = sent(to: peer, isConfirmed: isConfirmed)
            guard !isConfirmed else { return effects }
            due.insert(peer)
            return effects + wake(at: now)
        case .memberAppeared(let peer):
            if let lastBroadcast, now - lastBroadcast < Self.recentBroadcastAge {
                due.insert(peer)
            } else {
                appeared.insert(peer)
            }
        case .memberLost: break
        case .stallEnded(let peer): due.insert(peer)
        case .learned: spreads = true
        case .compared(let peer, let isPeerCurrent):
            comparing.remove(peer)
            hasCompared = true
            return markCurrent(if: isPeerCurrent || comparing.isEmpty) + (due.contains(peer) ? wake(at: now) : [])
        case .comparisonFailed(let peer):
            comparing.remove(peer)
            due.insert(peer)
            return markCurrent(if: hasCompared && comparing.isEmpty) + wake(at: now)
        case .woke:
            (isWaking, lastRound) = (false, now)
            return round(view(), at: now)
        case .intervalElapsed:
            let view = view()
            guard view.hasEntries || !isCurrent, view.members.count > 1 else { return [] }
            due.insert(randomPeer(among: view.members))
        }
        return wake(at: now)
    }

    // MARK: Broadcasts

    /// Returns the members that have not confirmed a broadcast so far; nil once it has finished.
    package func unconfirmed(_ number: UInt64) -> [PeerID]? {
        broadcasts.first { $0.number == number }.map { $0.queued.union($0.sending).union($0.failed).sorted() }
    }

    private mutating func publish(
        _ number: UInt64, _ items: [MapItem], toAll: Bool, required: [PeerID], _ view: View
    ) -> [Effect] {
        let others = view.witnesses.filter { $0 != selfID }
        let required = Set(required).intersection(view.members).subtracting([selfID])
        let recipients = toAll ? view.members.filter { $0 != selfID } : required.union(others).sorted()
        let needed = view.witnesses.count / 2 + 1 - (view.witnesses.count - others.count)
        return broadcast(number, items, to: recipients)
            + quorums.begin(number, needing: needed, of: others, required: required)
    }

    private mutating func broadcast(_ number: UInt64, _ items: [MapItem], to peers: [PeerID]) -> [Effect] {
        guard !peers.isEmpty else { return [.finish(number, unconfirmed: [])] }
        let (idle, messages) = (peers.filter { !receivers.contains($0) }, MapMessage.broadcasts(of: items))
        broadcasts.append(
            Broadcast(number: number, items: items, queued: receivers.intersection(peers), sending: Set(idle)))
        receivers.formUnion(idle)
        return idle.map { .send(messages, to: $0) }
    }

    /// Ends a member's call, and sends it all that was published meanwhile.
    private mutating func sent(to peer: PeerID, isConfirmed: Bool) -> [Effect] {
        var (effects, items) = ([Effect](), [MapItem]())
        for index in broadcasts.indices {
            if broadcasts[index].sending.remove(peer) != nil {
                if !isConfirmed { broadcasts[index].failed.append(peer) }
                effects += quorums.callEnded(broadcasts[index].number, peer, hasSucceeded: isConfirmed)
            }
            guard broadcasts[index].queued.remove(peer) != nil else { continue }
            broadcasts[index].sending.insert(peer)
            items += broadcasts[index].items
        }
        broadcasts.removeAll { broadcast in
            guard broadcast.queued.isEmpty, broadcast.sending.isEmpty else { return false }
            effects.append(.finish(broadcast.number, unconfirmed: broadcast.failed.sorted()))
            return true
        }
        guard items.isEmpty else { return effects + [.send(MapMessage.broadcasts(of: items), to: peer)] }
        receivers.remove(peer)
        return effects
    }

    // MARK: Reads

    private mutating func read(_ number: UInt64, _ maps: [String], from witnesses: [PeerID]) -> [Effect] {
        let others = witnesses.filter { $0 != selfID }
        // A node that has just started does not count for itself.
        let needed = (witnesses.count + 1) / 2 - (isCurrent ? witnesses.count - others.count : 0)
        return others.map { Effect.pull(number, maps: maps, from: $0) }
            + quorums.begin(number, needing: needed, of: others)
    }

    // MARK: Comparisons

    private mutating func wake(at now: MonotonicInstant) -> [Effect] {
        guard !isWaking else { return [] }
        isWaking = true
        return [.wake(after: lastRound.map { max(.zero, Self.roundInterval - (now - $0)) } ?? .zero)]
    }

    private mutating func round(_ view: View, at now: MonotonicInstant) -> [Effect] {
        let members = view.members
        let hasWritten = lastWrite.map { now - $0 < Self.recentWriteAge } ?? false
        if view.hasEntries, hasWritten || witnesses.contains(selfID) {
            due.formUnion(Set(view.witnesses).subtracting(witnesses + [selfID]))
        }
        witnesses = view.witnesses
        func position(of peer: PeerID) -> Int { members.partitioningIndex { $0 >= peer } }
        let live = due.filter { position(of: $0) < members.count && members[position(of: $0)] == $0 }
        // Other members take the place of those that have gone.
        spreads = spreads || live.count < due.count
        due = live
        defer { appeared = [] }
        guard members.count > 1 else { return [] }

        let own = position(of: selfID)
        for distance in 1...min(Self.neighbours, members.count - 1) where view.hasEntries {
            let pair = [own + distance, own + members.count - distance].map { members[$0 % members.count] }
            due.formUnion(appeared.intersection(pair))
        }
        if spreads {
            var chosen: Set = [members[(own + 1) % members.count]]
            while chosen.count < min(Self.fanOut, members.count - 1) { chosen.insert(randomPeer(among: members)) }
            due.formUnion(chosen)
            spreads = false
        }
        // A comparison in progress may have passed the new entries, so another one follows it.
        let starting = due.subtracting(comparing)
        due.subtract(starting)
        comparing.formUnion(starting)
        return starting.sorted().map { .compare(with: $0) }
    }

    private mutating func randomPeer(among members: [PeerID]) -> PeerID {
        let own = members.partitioningIndex { $0 >= selfID }
        return members[(own + 1 + Int(random.next() % UInt64(members.count - 1))) % members.count]
    }

    private mutating func markCurrent(if condition: Bool) -> [Effect] {
        guard condition, !isCurrent else { return [] }
        isCurrent = true
        return [.markCurrent]
    }
}

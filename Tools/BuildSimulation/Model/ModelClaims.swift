internal import CacheMap
internal import Cluster
internal import ClusterModel
internal import Scheduler
internal import Solver

/// A model of `ClaimServer`.
final class ModelClaimServer {
    var arbiter = ClaimArbiter()
    /// Sends an effect to the claimant of each open claim.
    private var claimants: [ClaimID: (ClaimArbiter.Effect) -> Void] = [:]

    func open(_ id: ClaimID, for claim: ModelClaim, reply: @escaping (ClaimArbiter.Effect) -> Void) {
        claimants[id] = reply
        apply(arbiter.claim(claim.key, by: id, from: claim.node.id, rejecting: claim.rejected))
    }

    func end(_ id: ClaimID, with outcome: ClaimOutcome?) {
        claimants[id] = nil
        apply(outcome.map { arbiter.finish(id, with: $0) } ?? arbiter.release(id))
    }

    private func apply(_ effects: [ClaimArbiter.Effect]) {
        for effect in effects {
            switch effect {
            case .grant(let id), .notify(let id, _), .answer(let id, _), .refuse(let id): claimants[id]?(effect)
            }
        }
    }
}

/// One claim on a key; a model of `Claims`.
final class ModelClaim {
    enum Reply {
        /// Also sent if no arbiter answers.
        case granted
        case held(by: PeerID)
        case outcome(ClaimOutcome)
        /// The stream to the arbiter that granted the claim has broken.
        case forgotten
    }

    /// When an arbiter dies, waiting claims pause so that the key's holder reaches the next arbiter first.
    private static let holderPrecedenceDelay = Duration.milliseconds(250)

    let key: CacheKey
    let rejected: PeerID?
    unowned let node: SimulatedNode
    /// Nil once the claim has ended.
    var reply: ((Reply) -> Void)?
    private(set) var asked: [PeerID] = []
    private var search: ClaimSearch
    private var stream: BuildNetwork.Stream?
    private var isGranted = false

    /// Starts the claim; replies arrive later.
    init(_ key: CacheKey, rejecting rejected: PeerID? = nil, from node: SimulatedNode) {
        self.key = key
        self.rejected = rejected
        self.node = node
        search = ClaimSearch(key: key, claimant: node.id)
        askNextArbiter()
    }

    /// Ends the claim.
    ///
    /// Without an outcome, the next waiting claim is granted.
    func end(with outcome: ClaimOutcome? = nil) {
        reply = nil
        guard let stream else { return }
        self.stream = nil
        stream.send(to: stream.server) { [cluster = node.cluster] in
            cluster.network.close(stream)
            stream.server.model.claims.end(ClaimID(number: UInt64(stream.number)), with: outcome)
        }
    }

    private func askNextArbiter() {
        guard let peer = search.nextArbiter(among: node.peers) else {
            return node.after(.zero) { self.reply?(.granted) }
        }
        asked.append(peer)
        let arbiter = node.cluster[peer]
        let stream = node.cluster.network.open(from: node, to: arbiter)
        let id = ClaimID(number: UInt64(stream.number))
        self.stream = stream
        stream.openerLost = { self.lost() }
        stream.serverLost = { arbiter.model.claims.end(id, with: nil) }
        stream.send(to: arbiter) { [self] in
            guard arbiter === node || !arbiter.refusesClaims else {
                return stream.send(to: node) { self.received(.refuse(id)) }
            }
            arbiter.model.claims.open(id, for: self) { effect in
                stream.send(to: stream.opener) { self.received(effect) }
            }
        }
    }

    private func received(_ effect: ClaimArbiter.Effect) {
        switch effect {
        case .grant:
            isGranted = true
            reply?(.granted)
        case .notify(_, let holder): reply?(.held(by: holder))
        case .answer(_, let outcome): reply?(.outcome(outcome))
        case .refuse:
            if let stream { node.cluster.network.close(stream) }
            lost()
        }
    }

    private func lost() {
        stream = nil
        guard !isGranted else { return reply?(.forgotten) ?? () }
        node.after(Self.holderPrecedenceDelay) { [self] in
            if reply != nil { askNextArbiter() }
        }
    }
}

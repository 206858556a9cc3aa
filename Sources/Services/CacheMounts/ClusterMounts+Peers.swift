package import Cluster
package import ClusterModel
internal import Logging
internal import OCI
internal import Solver
internal import Synchronization
internal import Tasks

extension PeerService {
    /// Lists and replicates the branches of cache mounts.
    ///
    /// The request is a `BranchMessage`, and each message of the response a `BranchOffer`.
    package static let mountBranches = Self("mountBranches")
}

/// A request of the `mountBranches` service.
package struct BranchMessage: Hashable, Sendable {
    enum Kind: Hashable, Sendable {
        /// Requests the offers of some mounts, after a snapshot of one branch.
        case list([Digest], saving: BranchID?)
        /// Offers a snapshot as a replica; the response repeats the offer if the peer accepts it.
        ///
        /// The response to an urgent one comes when the peer has it.
        case replicate(MountName, BranchOffer, isUrgent: Bool)
    }

    let kind: Kind

    /// More than the mounts of one step in all its scopes.
    private static let keysMax = 4_096

    var encoded: [UInt8] {
        var writer = ByteWriter()
        switch kind {
        case .list(let keys, let branch):
            writer.append(UInt8(branch == nil ? 0 : 1))
            if let branch { writer.append(branch) }
            writer.appendVarint(min(keys.count, Self.keysMax))
            for key in keys.prefix(Self.keysMax) { writer.append(contentsOf: key.bytes) }
        case .replicate(let mount, let offer, let isUrgent):
            writer.append(UInt8(isUrgent ? 3 : 2))
            mount.encode(to: &writer)
            writer.appendBlock(offer.encoded)
        }
        return writer.bytes
    }
}

extension BranchMessage {
    package init(decoding bytes: [UInt8], from sender: PeerID) throws {
        var reader = ByteReader(bytes)
        switch try reader.read(UInt8.self) {
        case let kind where kind <= 1:
            let branch = kind == 1 ? try reader.readBranch() : nil
            let keys = try (0..<reader.readVarint("keys", limit: Self.keysMax)).map { _ in try reader.readDigest() }
            self.init(kind: .list(keys, saving: branch))
        case let kind where kind <= 3:
            let mount = try MountName(from: &reader)
            let offer = try BranchOffer(decoding: reader.readBlock("offer", limit: bytes.count), from: .node(sender))
            guard offer.snapshot != nil, offer.branch.key == mount.key else { throw CodecError.invalid(field: "offer") }
            self.init(kind: .replicate(mount, offer, isUrgent: kind == 3))
        default: throw CodecError.invalid(field: "kind")
        }
        try reader.finish()
    }
}

/// The client and the server of the `mountBranches` service.
extension ClusterMounts {
    /// The timeout of a call that waits for a snapshot or a transfer: enough for the largest mount on a slow disk.
    private static let workTimeout = Duration.seconds(1_800)
    private static let listTimeout = Duration.seconds(30)
    /// The maximum number of offered replicas that wait for their transfer; further ones are refused.
    private static let replicasMax = 64
    /// The number of nodes that are offered a replica, one after another.
    private static let targetsMax = 4
    /// More than a node has of the mounts of one step.
    private static let offersMax = 4_096

    func call(_ message: BranchMessage.Kind, at peer: PeerID, silenceTimeout: Duration) async throws -> [BranchOffer] {
        let timeout = if case .list(_, saving: nil) = message { Self.listTimeout } else { Self.workTimeout }
        return try await dialer.whileResponsive(peer, timeout: silenceTimeout) { [dialer] in
            try await dialer.withStream(.mountBranches, to: peer, timeout: timeout) { stream in
                try await stream.send(BranchMessage(kind: message).encoded)
                await stream.finish()
                var offers: [BranchOffer] = []
                while offers.count < Self.offersMax, let bytes = try await stream.receive() {
                    offers.append(try BranchOffer(decoding: bytes, from: .node(peer)))
                }
                return offers
            }
        }
    }

    func serve(_ stream: any PeerStream, from peer: PeerID) async throws {
        let request = try await withTimeout(Self.listTimeout, clock: clock) { try await stream.receive() }
        guard let bytes = request ?? nil else { throw PeerCallError.ended }
        switch try BranchMessage(decoding: bytes, from: peer).kind {
        case .list(let keys, let branch):
            if let branch { await save(branch) }
            for offer in offers(of: keys) { try await stream.send(offer.encoded) }
        case .replicate(let mount, let offer, let isUrgent):
            if await accept(offer, of: mount, isUrgent: isUrgent) { try await stream.send(offer.encoded) }
        }
        await stream.finish()
    }

    // MARK: Replicas

    /// Offers a branch's snapshot to the first nodes in service until one accepts it; returns that node.
    ///
    /// All writers of a mount choose the same nodes, which therefore have most of its files already.
    func replicate(_ id: BranchID, isUrgent: Bool, leavesZone: Bool = true) async throws -> PeerID {
        guard let mount = table[id]?.mount,
            let offer = offers(of: [id.key]).first(where: { $0.branch == id && $0.snapshot != nil })
        else { throw VertexFailure("a cache mount has no snapshot") }
        let targets = dialer.replicaPlacement.targets(
            for: id.key, apartFrom: leavesZone ? [dialer.selfID] : [], limit: Self.targetsMax)
        var failure = "no other node accepts replicas"
        for target in targets where !Task.isCancelled {
            let request = BranchMessage.Kind.replicate(mount, offer, isUrgent: isUrgent)
            if (try? await call(request, at: target, silenceTimeout: PeerClient.defaultTimeout))?.isEmpty == false {
                return target
            }
            failure = "node \(dialer.name(of: target)) did not accept the cache mount \(mount.id); see its log"
        }
        throw VertexFailure(failure)
    }

    private func accept(_ offer: BranchOffer, of mount: MountName, isUrgent: Bool) async -> Bool {
        guard !settings.isLocal(mount.id), !isDraining() else { return false }
        // Checked again after the transfer, so that a drain which starts later finds the replica and passes it on.
        guard !isUrgent else { return await keepReplica(offer, of: mount, isUrgent: true) && !isDraining() }
        let count = change(isQuiet: true) { state -> Int? in
            guard state.replicas.count < Self.replicasMax else { return nil }
            // The first one is in progress.
            let newer = state.replicas.dropFirst().filter {
                $0.mount != mount || !offer.history.replaces($0.offer.history)
            }
            state.replicas = state.replicas.prefix(1) + newer + [(mount, offer)]
            return state.replicas.count
        }
        if count == 1 { jobs.start { await self.fetchReplicas() } }
        return count != nil
    }

    private func fetchReplicas() async {
        var next = state.withLock(\.replicas.first)
        while let (mount, offer) = next, !Task.isCancelled {
            _ = await keepReplica(offer, of: mount, isUrgent: false)
            next = state.withLock { state in
                state.replicas.removeFirst()
                return state.replicas.first
            }
        }
    }

    private func keepReplica(_ offer: BranchOffer, of mount: MountName, isUrgent: Bool) async -> Bool {
        do {
            forgetLostLayers(of: [mount.key])
            if !table.hasSnapshot(containing: offer.history, of: mount.key) {
                try await fetch(offer, of: mount, isUrgent: isUrgent)
            }
            let published = announce(mount, project: nil)
            if isUrgent { _ = try await withTimeout(Self.quorumTimeout, clock: clock) { try await published.value } }
            return true
        } catch {
            logger.log(
                level: isUrgent ? .warning : .debug, "cannot fetch a replica of a cache mount",
                metadata: ["id": "\(mount.id)", "error": "\(error)"])
            return false
        }
    }
}

/// Replicates cache mounts at once to nodes in service, for a drain or the failover of a build.
package actor MountReplicator {
    private let mounts: ClusterMounts
    /// For each branch, the node that has confirmed a replica, and its state.
    private var confirmed: [BranchID: (node: PeerID, head: RecentValues.Entry?)] = [:]
    /// The number of branches in the last pass with writes that no node in service has.
    package private(set) var remaining = 0
    /// The reason for the most recent refusal or failure.
    package private(set) var lastError: String?

    package init(_ mounts: ClusterMounts) { self.mounts = mounts }

    /// Offers each branch with unreplicated writes, or only those that a build has written to.
    ///
    /// It ends early if the task is cancelled.
    package func runPass(for build: BuildID? = nil) async {
        let hash = build.map { Digest.of($0.rawValue.utf8).firstWord }
        let due = mounts.table.branches.filter { branch in
            let isKept = confirmed[branch.id].map {
                $0.head == branch.history.head && mounts.dialer.peersInService.contains($0.node)
            }
            return branch.history.head != nil && isKept != true && !mounts.settings.isLocal(branch.mount.id)
                && !mounts.isReplaced(branch)
                && hash.map { branch.history.builds[$0] > 0 } ?? true
        }
        remaining = due.count
        for id in due.map(\.id) where !Task.isCancelled {
            await mounts.save(id)
            guard let branch = mounts.table[id] else {
                remaining -= 1
                continue
            }
            let saved = branch.record.snapshot?.history
            guard !branch.hasUnsavedWrites || hash.map({ saved?.builds[$0] == branch.history.builds[$0] }) == true
            else {
                lastError =
                    "the cache mount \(branch.mount.id) cannot be saved: \(branch.failure?.reason ?? "a step is using it")"
                continue
            }
            do {
                // After a drain, this node's zone may keep the replica.
                confirmed[id] = (try await mounts.replicate(id, isUrgent: true, leavesZone: build != nil), saved?.head)
                remaining -= 1
            } catch { lastError = "\(error)" }
        }
    }
}

extension MountReplicator: DrainReplicator {
    package func replicateForDrain() async { await runPass() }

    package var remainder: DrainRemainder { DrainRemainder(remaining, "cache mount", lastError: lastError) }
}

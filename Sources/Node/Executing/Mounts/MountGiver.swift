internal import ClusterModel
internal import Gossip
internal import OCI
internal import Peers
internal import Solver
internal import Tasks
internal import Worker

/// Sees to it that the versions of a draining node's cache mounts outlive it.
package actor MountGiver {
    /// Nodes that may refuse one version in a pass.
    private static let takersMax = 4

    private let mounts: ClusterMounts
    /// The node that has said that it keeps a version, by the name of its mount.
    private var keepers: [Digest: (node: PeerID, version: MountVersion)] = [:]
    /// Mounts of the last pass whose newest version no node in service keeps.
    package private(set) var left = 0
    /// Why a version was not taken, the last time that happened.
    package private(set) var obstacle: String?

    /// Begins without knowledge of copies.
    package init(_ mounts: ClusterMounts) { self.mounts = mounts }

    private var takers: [PeerID] { mounts.dialer.livePeers.filter { !$0.load.isDraining }.map(\.id) }

    /// Offers the newest version of each mount that lacks a keeper; ends early when the task is cancelled.
    package func pass() async {
        for mount in mounts.all where mounts.isCommitDue(mount) { await mounts.settle(mount) }
        var lacking: [Digest: MountSpares.Spare] = [:]
        for mount in mounts.all where mounts.settings.isShared(mount.facts.id) {
            guard let version = mounts.offers(of: mount.name).first?.version,
                keepers[mount.name].map({ $0.version == version && takers.contains($0.node) }) != true
            else { continue }
            lacking[mount.name] = MountSpares.Spare(key: mount.directory.key, id: mount.facts.id, version: version)
        }
        left = lacking.count
        if left > 0, takers.isEmpty { obstacle = "no other node takes copies" }
        for (name, spare) in lacking where !Task.isCancelled { await give(spare, of: name) }
    }

    private func give(_ spare: MountSpares.Spare, of name: Digest) async {
        let ranked = MountRegister.asked(for: name, among: takers)
        guard !ranked.isEmpty else { return }
        // These only have to say so.
        let holders = await mounts.peers.find(name).offers
            .filter { !spare.version.stamp.isNewer(than: $0.version.stamp) }.map(\.holder)
        for taker in (ranked.filter(holders.contains) + ranked.filter { !holders.contains($0) }).prefix(Self.takersMax)
        {
            do {
                try await offer(spare, of: name, to: taker)
                keepers[name] = (taker, spare.version)
                left -= 1
                return
            } catch {
                guard !Task.isCancelled else { return }
                obstacle = "node \(mounts.dialer.name(of: taker)) did not take the cache mount \(spare.id): \(error)"
            }
        }
    }

    private func offer(_ spare: MountSpares.Spare, of name: Digest, to taker: PeerID) async throws {
        let late = PeerCallError.timedOut(service: PeerService.mounts.rawValue, taker)
        guard let stream = try await mounts.peers.open(.keep(spare), about: name, to: taker) else { throw late }
        defer { stream.reset() }
        let bytes = try await withTimeLimit(CopyCall.resultLimit, orThrow: late) { try await stream.receive() }
        guard let bytes, case .kept(let refusal) = try MountMessage.decode(bytes).message else {
            throw PeerCallError.ended
        }
        guard refusal.isEmpty else { throw VertexFailure(refusal) }
    }
}

package import Cluster
internal import ClusterModel
internal import Gossip
internal import ImageCatalog
internal import SwiftProtobuf
internal import Tasks

extension PeerService {
    /// Replicates the index of saved images.
    package static let savedImages = PeerService("savedImages")
    /// Asks a node to fetch and pin the blobs of a saved image.
    package static let holdImage = PeerService("holdImage")
}

/// Replicates the index: it sends changes to all live peers, and compares tables to repair what they missed.
struct SavedImageExchange: Sendable {
    typealias Message = Peerbuild_Peer_V1_SavedImageExchange

    /// The most entries in a message; the receiver syncs each to disk within the call's timeout.
    private static let batchEntriesMax = 64
    /// Keeps a message below the limit of 1 MiB.
    private static let batchBytesMax = 256 << 10
    private static let timeout = Duration.seconds(10)

    let store: SavedImageStore
    let dialer: any PeerDialer

    var peers: [Member] { dialer.livePeers }

    /// Makes entries durable here and at all live peers, and returns the peers that did not confirm.
    func publish(_ entries: [SavedImageEntry]) async throws -> [Member] {
        async let missed = peers.concurrentMap { peer -> Member? in
            (try? await send(entries, to: peer.id)) == nil ? peer : nil
        }
        try await store.flush()
        return await missed.compactMap(\.self)
    }

    /// Makes this node's table and a peer's equal; that takes one small call if they are.
    func synchronize(with peer: PeerID) async throws {
        let table = store.table
        let reply = try await call(peer, .with { $0.checksum = table.checksum })
        guard reply.checksum != table.checksum else { return }
        let (own, theirs) = (table.entries, Set(reply.fingerprints))
        var wanted = theirs.subtracting(own.map(\.fingerprint))
        while !wanted.isEmpty {
            let request = Message.with { $0.fingerprints = Array(wanted.prefix(Self.batchEntriesMax)) }
            let received = try await merge(call(peer, request).entries).map(\.fingerprint)
            // The peer may have replaced the entries meanwhile.
            wanted.subtract(wanted.isDisjoint(with: received) ? request.fingerprints : received)
        }
        try await send(own.filter { !theirs.contains($0.fingerprint) }, to: peer)
    }

    func serve(_ request: Message) async throws -> Message {
        try await merge(request.entries)
        let table = store.table
        var reply = Message.with { $0.checksum = table.checksum }
        if request.hasChecksum, request.checksum != table.checksum {
            reply.fingerprints = table.entries.map(\.fingerprint)
        } else if !request.fingerprints.isEmpty {
            let wanted = Set(request.fingerprints)
            reply.entries = try Self.batch(of: table.entries.filter { wanted.contains($0.fingerprint) }[...])
        }
        return reply
    }

    private func send(_ entries: [SavedImageEntry], to peer: PeerID) async throws {
        var rest = entries[...]
        while !rest.isEmpty {
            let batch = try Self.batch(of: rest)
            _ = try await call(peer, .with { $0.entries = batch })
            rest = rest.dropFirst(batch.count)
        }
    }

    @discardableResult
    private func merge(_ messages: [Peerbuild_Peer_V1_SavedImage]) async throws -> [SavedImageEntry] {
        let entries = try store.update { _ in try messages.map(PeerMessage.savedImageEntry) }
        if !entries.isEmpty { try await store.flush() }
        return entries
    }

    private func call(_ peer: PeerID, _ request: Message) async throws -> Message {
        try await dialer.call(.savedImages, at: peer, request, timeout: Self.timeout)
    }

    /// Encodes the first entries that fit into a message, and at least one.
    private static func batch(of entries: ArraySlice<SavedImageEntry>) throws -> [Peerbuild_Peer_V1_SavedImage] {
        var (batch, bytes) = ([Peerbuild_Peer_V1_SavedImage](), 0)
        for entry in entries.prefix(batchEntriesMax) where bytes < batchBytesMax {
            let message = PeerMessage.savedImage(entry)
            bytes += try (message.serializedBytes() as [UInt8]).count
            batch.append(message)
        }
        return batch
    }
}

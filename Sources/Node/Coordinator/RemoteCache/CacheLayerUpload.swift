internal import Cluster
internal import ClusterModel
internal import Execution
internal import Interfaces
internal import Logging
internal import OCI
internal import Registry
internal import RemoteCache
internal import Scheduler
internal import Snapshots
internal import Solver

/// Uploads the layers of a cache export, each from a node that holds it.
struct CacheLayerUpload: Sendable {
    let build: Build
    let node: Coordinator
    let cache: CacheOption
    /// Whether only this node reaches the backend: a client directory, or a server on loopback.
    let isCoordinatorOnly: Bool

    private var pushes: CachePush { CachePush(node.exports) }

    /// Uploads the layers and returns their blobs.
    ///
    /// Layers that no node holds are omitted with a warning.
    ///
    /// Without a cluster key, this node uploads all layers, because peers may not use the client's credentials.
    func write(
        _ layers: [(layer: LayerDescriptor, holders: [PeerID])], progress: @escaping OperationContext.Progress
    ) async throws -> [Digest: Descriptor] {
        let coordinator = node.dialer.selfID
        let isShared = node.hasClusterKey && !isCoordinatorOnly
        let known = Dictionary(layers.map { ($0.layer.id, $0) }) { first, _ in first }
        let shares = UploadAssignment.assign(
            of: layers.map { layer, holders in
                let isHere = node.snapshots.contains(layer.id)
                return .init(
                    id: layer.id, bytes: layer.bytes,
                    holders: isHere || !isShared
                        ? [coordinator] : holders.filter { $0 != coordinator && node.dialer.isLive($0) })
            }, coordinator: coordinator)
        let blobs = try await withThrowingTaskGroup(of: [Digest: Descriptor].self) { group in
            for (holder, share) in shares.sorted(by: { $0.key < $1.key }) {
                let share = share.compactMap { known[$0] }
                group.addTask { try await write(share, from: holder, progress) }
            }
            return try await group.reduce(into: [Digest: Descriptor]()) { all, blobs in
                all.merge(blobs) { first, _ in first }
            }
        }
        let lost = known.keys.count { blobs[$0] == nil }
        if lost > 0 {
            build.progress.warn(
                "exporting layers to a cache",
                "\(lost) layers are no longer on any node; their steps are exported without a result")
        }
        return blobs
    }

    private func write(
        _ share: [(layer: LayerDescriptor, holders: [PeerID])], from holder: PeerID,
        _ progress: @escaping OperationContext.Progress
    ) async throws -> [Digest: Descriptor] {
        var blobs: [Digest: Descriptor] = [:]
        var rest = share[...]
        while !rest.isEmpty {
            let part = rest.prefix(CachePush.layersMax)
            rest = rest.dropFirst(part.count)
            var holders: [PeerID] = []
            for holder in part.flatMap(\.holders) where !holders.contains(holder) { holders.append(holder) }
            let request = CachePush.Request(
                build: build.request.identity, cache: cache, layers: part.map(\.layer), holders: holders,
                session: build.request.session)
            blobs.merge(try await write(request, from: holder, progress)) { first, _ in first }
        }
        return blobs
    }

    /// Has a holder upload its share, and uploads the rest from this node.
    ///
    /// The holder may be lost, lack a layer or be unable to reach the backend. Blobs that this node cannot find
    /// afterwards are uploaded again, because `localhost` is another machine for the holder.
    private func write(
        _ request: CachePush.Request, from holder: PeerID, _ progress: @escaping OperationContext.Progress
    ) async throws -> [Digest: Descriptor] {
        var blobs: [Digest: Descriptor] = [:]
        if holder != node.dialer.selfID {
            do {
                let written = try await pushes.push(request, at: holder, progress: progress)
                let there = try await pushes.present(Array(written.values), in: request)
                blobs = written.filter { there.contains($0.value.digest) }
            } catch {
                try Task.checkCancellation()
                node.logger.info(
                    "cache export at a holder failed; retrying on this node",
                    metadata: ["node": "\(node.dialer.name(of: holder))", "error": "\(error)"])
            }
        }
        var rest = request
        rest.layers.removeAll { blobs[$0.id] != nil }
        guard !rest.layers.isEmpty else { return blobs }
        return blobs.merging(try await pushes.run(rest, progress: progress)) { first, _ in first }
    }
}

/// A blob of an imported cache that is copied to an exported one.
///
/// The export succeeds without it.
struct ForwardedBlob: Sendable {
    /// The most concurrent uploads.
    private static let writesMax = 4

    /// Annotated with its diff id and time; see `ImportedCache`.
    let descriptor: Descriptor
    let source: @Sendable () async throws -> BlobSource

    private struct Lost: Error {}

    /// Uploads the blobs that the backend lacks, and returns those that can no longer be read.
    static func write(
        _ pieces: [ForwardedBlob], to writer: any CacheWriter, _ progress: @escaping OperationContext.Progress
    ) async throws -> Set<Digest> {
        try await withThrowingTaskGroup(of: Digest?.self) { group in
            var lost: Set<Digest> = []
            for (index, piece) in pieces.enumerated() {
                if index >= writesMax, let digest = try await group.next() ?? nil { lost.insert(digest) }
                group.addTask { try await piece.write(to: writer, progress) ? nil : piece.descriptor.digest }
            }
            for try await case let digest? in group { lost.insert(digest) }
            return lost
        }
    }

    /// Returns false if the blob could not be read.
    private func write(
        to writer: any CacheWriter, _ progress: @escaping OperationContext.Progress
    ) async throws -> Bool {
        let id = "writing layer \(descriptor.digest)"
        progress(.started(id))
        defer { progress(.done(id)) }
        do {
            try await writer.write(descriptor) {
                do { return try await source() } catch { throw Lost() }
            }
            return true
        } catch is Lost {
            try Task.checkCancellation()
            return false
        }
    }
}

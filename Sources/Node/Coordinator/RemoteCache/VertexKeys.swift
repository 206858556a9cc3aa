internal import ClusterCache
internal import ClusterModel
internal import Files
internal import Foundation
internal import GitSource
internal import ImageSource
internal import Interfaces
internal import LLB
internal import OCI
internal import RemoteCache
internal import Snapshots
internal import Solver
internal import Tasks
internal import Transfer

/// Computes and caches BuildKit's cache keys for the vertices of one build.
///
/// Only remote caches need them.
actor VertexKeys {
    struct Keys: Sendable {
        /// An image has one key by its manifest and one by its layers.
        ///
        /// A source that is keyed by content has none.
        var operations: [BuildKitKey] = []
        /// The known content records of the inputs, by input.
        var contents: [Int: [Digest]] = [:]
    }

    private let metadata: SourceMetadata
    private let snapshots: SnapshotStore
    private let digestCache: BuildKitDigestCache
    private let session: (any ClientSession)?
    private var operations: [VertexID: [BuildKitKey]] = [:]
    /// By input, each with the id of the snapshot that was read, because an input's result may change.
    private var contents: [VertexID: [Int: (tree: Digest, digest: Digest)]] = [:]
    /// The content records that caches report for inputs whose snapshots are not on this node.
    private var learned: [VertexID: [Int: Set<Digest>]] = [:]

    init(
        metadata: SourceMetadata, snapshots: SnapshotStore, digestCache: BuildKitDigestCache,
        session: (any ClientSession)?
    ) {
        self.digestCache = digestCache
        self.metadata = metadata
        self.snapshots = snapshots
        self.session = session
    }

    /// Returns the keys of a vertex; `views` has its inputs.
    ///
    /// `fetch` pulls the selected files of a snapshot from another node, or returns nil.
    func keys(
        of view: Solver.View, among views: [VertexID: Solver.View],
        fetch: @Sendable (SnapshotSelection) async -> LayerChain? = { _ in nil }
    ) async -> Keys {
        var keys = Keys()
        if let known = operations[view.id] {
            keys.operations = known
        } else {
            keys.operations = await findOperations(of: view.vertex)
            operations[view.id] = keys.operations
        }
        var trees: [Int: Assignment.Input] = [:]
        for (index, edge) in view.inputs.enumerated() { trees[index] = views[edge.vertex]?.result?.input(edge.output) }
        var digests = (contents[view.id] ?? [:]).filter { [nil, $0.value.tree].contains(trees[$0.key]?.chain.id) }
        for (index, input) in (keys.operations.first?.inputs ?? []).enumerated() where digests[index] == nil {
            guard let read = input.content, let tree = trees[index] else { continue }
            var part: LayerChain? = tree.chain
            if !tree.chain.layers.allSatisfy({ snapshots.contains($0.id) }) {
                // Nothing is fetched if a cache has reported the content.
                part =
                    learned[view.id]?[index] == nil ? await fetch(SnapshotSelection(tree: tree, selections: read)) : nil
            }
            guard let part else { continue }
            let isLocalSource = views[view.inputs[index].vertex]?.isLocalSource == true
            // If the selected files do not exist, the vertex has only its other keys.
            let digest: Digest? = try? await digestCache.digest(
                of: read, in: part, isLocalSource: isLocalSource, scope: metadata.build?.scope ?? .root, snapshots)
            digests[index] = digest.map { (tree.chain.id, $0) }
        }
        contents[view.id] = digests
        keys.contents = (learned[view.id] ?? [:]).mapValues { $0.sorted() }
            .merging(digests.mapValues { [BuildKitKey.record(ofContent: $0.digest)] }) { $1 }
        return keys
    }

    /// Stores the content records that a cache has for a vertex's inputs, from which its imported result was built.
    func learn(_ records: [Int: Set<Digest>], of id: VertexID) {
        learned[id, default: [:]].merge(records) { $0.union($1) }
    }

    private func findOperations(of vertex: Vertex) async -> [BuildKitKey] {
        guard let source = vertex.source else { return BuildKitKey(of: vertex).map { [$0] } ?? [] }
        if source.isGit { return await findRepository(source) }
        guard source.isImage else { return [] }
        let platform = vertex.platform ?? .host
        // The build has resolved the image already, so the result is cached and any failure was reported there.
        guard let attributes = try? ImageAttributes(attributes: source.attrs, isLayout: source.imageName == nil),
            let image = try? await metadata.resolve(
                source, platform: platform, resolveMode: "", needsConfig: true, session: session),
            let digest = image.digest,
            let config = try? JSONDecoder().decode(ImageConfig.self, from: Data(image.config))
        else { return [] }
        return BuildKitKey.image(
            digest, platform: platform, diffIDs: config.rootfs.diffIDs, limit: attributes.layerLimit)
    }

    private func findRepository(_ source: Pb_SourceOp) async -> [BuildKitKey] {
        guard let request = try? GitRequest(identifier: source.identifier, attributes: source.attrs),
            let commit = try? await metadata.resolve(
                source, platform: .host, resolveMode: "", needsConfig: false, session: session
            ).commit
        else { return [] }
        let object = request.keepsGitDirectory ? commit.object : commit.commit ?? commit.object
        return [BuildKitKey.git(request, ref: commit.ref, object: object)]
    }
}

extension Solver.View {
    /// Whether it is a source that is keyed by its files and has no key yet.
    var isUnreadSource: Bool { key == nil && vertex.source?.isImage == false }

    /// Whether its outputs have exactly these layers, by diff id.
    func isMade(of outputs: [Int: [Digest]]) -> Bool {
        !outputs.isEmpty
            && outputs.allSatisfy { output, diffIDs in
                let chain = result?.input(output)?.chain
                return chain?.layers.count == diffIDs.count && chain?.beginning(with: diffIDs) != nil
            }
    }

    /// Whether it is a client's directory.
    var isLocalSource: Bool { vertex.source?.identifier.hasPrefix("local://") == true }
}

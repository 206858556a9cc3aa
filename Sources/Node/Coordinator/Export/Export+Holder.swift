internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Execution
internal import Exporters
internal import Interfaces
internal import Logging
internal import Snapshots
internal import Solver

/// Results for the client that this node has no room for: a node that holds them sends them, and this one passes them on.
extension Export {
    /// Bytes that stay free beside an export: records, logs and contexts of builds need some.
    private static let reserveBytes: UInt64 = 64 << 20

    /// `despiteRoom` is for layers that a rootless node cannot store.
    ///
    /// - Returns: the exporter response; nil when the result is to be exported here.
    func sendFromHolder(
        _ exporter: ExporterRequest, _ index: Int, _ trees: [Build.Tree], _ result: BuildResult,
        _ progress: @escaping OperationContext.Progress, despiteRoom: Bool = false
    ) async throws -> [String: String]? {
        // Blobs one by one go into a store of the client's, which only this node reaches; without a cluster key no other
        // node reaches the client at all.
        guard node.givesSecrets, exporter.attributes["tar"] != "false", build.request.session != nil,
            despiteRoom || !hasRoom(for: trees)
        else { return nil }
        var request = ImagePush.Request(
            build: build.request.identity, items: try Self.items(trees, result), attributes: attributes(of: exporter),
            metadata: result.metadata, isMultiPlatform: result.isMultiPlatform, session: build.request.session)
        request.exporter = exporter.type
        request.index = index
        let holders = trees.flatMap(\.tree.holders).filter { $0 != node.dialer.selfID }
        return try await export(request, of: trees, by: holders, progress)
    }

    /// Has the first holder export that can.
    ///
    /// - Returns: the exporter response; nil when none of them did it.
    func export(
        _ request: ImagePush.Request, of trees: [Build.Tree], by holders: [PeerID],
        _ progress: @escaping OperationContext.Progress
    ) async throws -> [String: String]? {
        for holder in holders where node.dialer.isLive(holder) {
            do {
                let outcome = try await node.pushes.push(request, at: holder, progress: progress)
                build.progress.addExport(outcome.moved)
                return outcome.response
            } catch let error as BuildError {
                throw error
            } catch {
                try Task.checkCancellation()
                node.logger.warning(
                    "a holder did not finish an export",
                    metadata: ["node": "\(node.dialer.name(of: holder))", "error": "\(error)"])
                // The holder may have found damage, and revoked the result that the next one would export.
                if error is VertexFailure { try await build.checkCurrent(trees) }
            }
        }
        return nil
    }

    private func hasRoom(for trees: [Build.Tree]) -> Bool {
        var missing: [LayerDescriptor] = []
        for layer in trees.flatMap(\.tree.chain.layers) where !missing.contains(layer) {
            if !node.snapshots.contains(layer.id) { missing.append(layer) }
        }
        guard !missing.isEmpty, let free = MachineSampler.diskFree(at: node.snapshots.root) else { return true }
        return free > UInt64(clamping: missing.totalBytes) + Self.reserveBytes
    }

    /// The exporting side: sends trees to the client of another home node.
    static func serve(
        _ request: ImagePush.Request, for client: any ClientSession, at node: Coordinator,
        progress: @escaping OperationContext.Progress
    ) async throws -> (response: [String: String], moved: MovedBytes) {
        let build = Build(BuildRequest(request.build, session: client), node: node) { _ in }
        let held = LayerPins(node.snapshots)
        defer { held.release() }
        return try await TransferTally.counting {
            for item in request.items {
                _ = try await node.fetcher.hold(SnapshotSelection(tree: item.tree, selections: nil), in: held)
            }
            return try await Export(build: build, node: node).send(
                ExporterRequest(type: request.exporter, attributes: request.attributes),
                ExportInput(
                    items: request.items.map(\.exported), metadata: request.metadata, attributes: request.attributes,
                    isMultiPlatform: request.isMultiPlatform), request.index, progress)
        }
    }
}

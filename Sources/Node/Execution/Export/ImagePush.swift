internal import Cluster
package import ClusterCache
package import ClusterModel
package import Exporters
package import ImageSource
package import Interfaces
package import OCI
package import Registry
package import Solver

/// The image exporter on the node that has the layers: they go from here to the registry.
package struct ImagePush: Sendable {
    /// One platform's tree with what the frontend said of it.
    package struct Item: Sendable {
        /// What the result calls the platform.
        var id: String
        var platform: Platform
        package var tree: Assignment.Input
        var config: [UInt8]?
        var baseConfig: [UInt8]?
        var statements: [StatementDraft]

        package init(
            id: String, platform: Platform, tree: Assignment.Input, config: [UInt8]?, baseConfig: [UInt8]?,
            statements: [StatementDraft] = []
        ) {
            self.id = id
            self.platform = platform
            self.tree = tree
            self.config = config
            self.baseConfig = baseConfig
            self.statements = statements
        }

        package var exported: ExportInput.Item {
            var item = ExportInput.Item(
                id: id, platform: platform, chain: tree.chain, config: config, baseConfig: baseConfig)
            item.statements = statements
            return item
        }
    }

    /// What is pushed, and for whom.
    package struct Request: Sendable {
        package var build: BuildIdentity
        package var items: [Item]
        package var attributes: [String: String]
        package var metadata: [String: [UInt8]]
        package var isMultiPlatform: Bool
        package var session: (any StepSession)?
        /// The exporter's type.
        package var exporter = "image"
        /// Which of the client's exporters it is.
        package var index = 0
        /// The node that has the client, if it is not this one.
        var coordinator: PeerID?

        package init(
            build: BuildIdentity, items: [Item], attributes: [String: String], metadata: [String: [UInt8]],
            isMultiPlatform: Bool, session: (any StepSession)?
        ) {
            self.build = build
            self.items = items
            self.attributes = attributes
            self.metadata = metadata
            self.isMultiPlatform = isMultiPlatform
            self.session = session
        }
    }

    package let loader: ImageLoader
    package let registry: RegistryClient
    package let fetcher: LayerFetcher

    /// - Returns: the exporter response and what was moved here for it.
    package func run(
        _ request: Request, progress: @escaping OperationContext.Progress
    ) async throws -> (response: [String: String], moved: MovedBytes) {
        try await TransferTally.counting { try await export(request, progress) }
    }

    /// Packs what this node has, and gets the blobs that it lacks from peers and registries, with a client's logins.
    package func exporter(
        for session: (any StepSession)?, progress: @escaping OperationContext.Progress
    ) -> ImageExporter {
        ImageExporter(
            loader: loader, registry: registry, credentials: SessionCredentials(session),
            blobFetcher: { [fetcher] in try await fetcher.fetchBlob($0) }, progress: progress)
    }

    private func export(
        _ request: Request, _ progress: @escaping OperationContext.Progress
    ) async throws -> [String: String] {
        // Until the registry has all of it: an exporter reads the layers one after the other.
        let held = LayerPins(fetcher.snapshots)
        defer { held.release() }
        for item in request.items {
            _ = try await fetcher.hold(SnapshotSelection(tree: item.tree, selections: nil), in: held)
        }
        let input = ExportInput(
            items: request.items.map(\.exported), metadata: request.metadata, attributes: request.attributes,
            isMultiPlatform: request.isMultiPlatform)
        return try await fetcher.packing(request.items.map(\.tree.chain), progress) {
            try await exporter(for: request.session, progress: progress).exportImage(input)
        }
    }
}

package import ClusterCache
package import ClusterModel
package import Exporters
package import ImageSource
package import Interfaces
package import OCI
package import Registry
package import Solver

/// Runs exporters on this node, for its own builds and for those of other coordinators.
package struct ExportRunner: ExportHost {
    /// The result for one platform, with the frontend's metadata.
    package struct Item: Sendable {
        /// The platform's id in the result.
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

        var exported: ExportInput.Item {
            var item = ExportInput.Item(
                id: id, platform: platform, chain: tree.chain, config: config, baseConfig: baseConfig)
            item.statements = statements
            return item
        }
    }

    /// One run of an exporter.
    package struct Request: Sendable {
        package var build: BuildIdentity
        package var exporter: any Exporter
        /// The position among the build's exporters.
        var index: Int
        package var items: [Item]
        package var attributes: [String: String]
        package var metadata: [String: [UInt8]]
        package var isMultiPlatform: Bool
        package var session: (any StepSession)?
        /// The node that has the client's session, if it is not this one.
        var coordinator: PeerID?

        package init(
            build: BuildIdentity, exporter: any Exporter, index: Int, items: [Item], attributes: [String: String],
            metadata: [String: [UInt8]], isMultiPlatform: Bool, session: (any StepSession)?
        ) {
            self.build = build
            self.exporter = exporter
            self.index = index
            self.items = items
            self.attributes = attributes
            self.metadata = metadata
            self.isMultiPlatform = isMultiPlatform
            self.session = session
        }

        package var input: ExportInput {
            ExportInput(
                items: items.map(\.exported), metadata: metadata, attributes: attributes,
                isMultiPlatform: isMultiPlatform)
        }
    }

    package let loader: ImageLoader
    package let registry: RegistryClient
    package let fetcher: LayerFetcher
    /// The directory for temporary mount points and attestation files.
    let workDirectory: String

    /// Fetches the layers that are missing here, runs the exporter, and returns its response.
    package func run(
        _ request: Request, progress: @escaping OperationContext.Progress
    ) async throws -> [String: String] {
        // The layers stay pinned until the end: an exporter reads them one after the other.
        let held = LayerPins(fetcher.snapshots)
        defer { held.release() }
        for item in request.items {
            _ = try await fetcher.hold(SnapshotSelection(tree: item.tree, selections: nil), in: held)
        }
        let context = ExportContext(host: self, session: request.session, index: request.index, progress: progress)
        return try await request.exporter.export(request.input, in: context)
    }

    /// Creates a writer that fetches missing blobs from peers, or from registries with the session's credentials.
    package func imageWriter(
        for session: (any StepSession)?, progress: @escaping OperationContext.Progress
    ) -> ImageWriter {
        ImageWriter(
            loader: loader, registry: registry, credentials: SessionCredentials(session),
            blobFetcher: { [fetcher] in try await fetcher.fetchBlob($0) }, progress: progress)
    }

    package func filesystemWriter(progress: @escaping OperationContext.Progress) -> FilesystemWriter {
        FilesystemWriter(
            snapshots: loader.snapshots, content: loader.content, workDirectory: workDirectory, progress: progress)
    }

    package func packing<Value: Sendable>(
        _ chains: [LayerChain], _ progress: @escaping OperationContext.Progress, _ work: () async throws -> Value
    ) async throws -> Value {
        try await fetcher.packing(chains, progress, work)
    }

    package func sending(_ chains: [LayerChain], _ work: () async throws -> Void) async throws {
        try await fetcher.integrity.sending(chains, work)
    }
}

internal import CacheMap
package import ClusterCache
package import ClusterModel
package import Exporters
package import ImageSource
package import Interfaces
package import OCI
package import Registry

/// Runs exporters on this node, for its own builds and for those of other coordinators.
package struct ExportRunner: ExportHost {
    /// One run of an exporter.
    package struct Request: Sendable {
        package var build: BuildIdentity
        package var exporter: any Exporter
        /// The position among the build's exporters.
        var index: Int
        package var input: ExportInput
        package var session: (any StepSession)?

        package init(
            build: BuildIdentity, exporter: any Exporter, index: Int, input: ExportInput, session: (any StepSession)?
        ) {
            self.build = build
            self.exporter = exporter
            self.index = index
            self.input = input
            self.session = session
        }
    }

    package let loader: ImageLoader
    package let registry: RegistryClient
    package let fetcher: LayerFetcher
    /// The directory for temporary mount points and attestation files.
    let workDirectory: String
    package let savedImages: SavedImageClient
    package let fileLists: (any FileListStore)?
    /// See `ImageWriter.lazySources`.
    package var lazySources: [Digest: [BlobAccess]] = [:]

    package init(
        loader: ImageLoader, registry: RegistryClient, fetcher: LayerFetcher, workDirectory: String,
        savedImages: SavedImageClient = SavedImageClient(), fileLists: (any FileListStore)? = nil
    ) {
        self.loader = loader
        self.registry = registry
        self.fetcher = fetcher
        self.workDirectory = workDirectory
        self.savedImages = savedImages
        self.fileLists = fileLists
    }

    /// Fetches the layers that are missing here, runs the exporter, and returns its response.
    package func run(
        _ request: Request, progress: @escaping OperationContext.Progress
    ) async throws -> [String: String] {
        let known = ExportedBlobs(of: request, in: fetcher.bucket, loader: loader)
        defer { known?.record() }
        if let lazy = await known?.lazyRequest() {
            var runner = self
            for layer in lazy.input.items.flatMap(\.chain.layers) where layer.isLazy {
                // The blob of a base image can be pulled as usual.
                guard let blob = layer.blob, BlobOrigin.all(of: blob).isEmpty else { continue }
                runner.lazySources[blob.digest] = lazySources[blob.digest] ?? []
            }
            do { return try await runner.export(lazy, progress: progress) } catch is LazyLayerError {
                try Task.checkCancellation()
            }
        }
        return try await export(request, progress: progress)
    }

    private func export(
        _ request: Request, progress: @escaping OperationContext.Progress
    ) async throws -> [String: String] {
        // The layers stay pinned until the end: an exporter reads them one after the other.
        let held = LayerPins(fetcher.snapshots)
        defer { held.release() }
        for item in request.input.items {
            try await fetcher.hold(item.chain.withoutLazyLayers, from: item.holders, in: held)
        }
        let context = ExportContext(
            host: self, session: request.session, build: request.build, index: request.index, progress: progress)
        return try await request.exporter.export(request.input, in: context)
    }

    /// Creates a writer that fetches missing blobs from peers, or from registries with the session's credentials.
    package func imageWriter(
        for session: (any StepSession)?, of build: BuildIdentity, progress: @escaping OperationContext.Progress
    ) -> ImageWriter {
        ImageWriter(
            loader: loader, registry: registry, credentials: SessionCredentials(session, of: build),
            blobFetcher: { [fetcher] in try await fetcher.blobs.fetchFromPeers($0) }, lazySources: lazySources,
            progress: progress)
    }

    package func origins(merging encoded: [[UInt8]]) throws -> [UInt8] {
        Lineage(merging: try encoded.map { try Lineage(decoding: $0) }).origins.encoded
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

internal import Cluster
internal import ClusterCache
internal import ContentStore
internal import Execution
internal import Exporters
internal import Interfaces
internal import OCI
internal import Registry
internal import RemoteCache

/// All remote cache exports of a build: each `--cache-to`, in order.
struct RemoteCacheExports: Sendable {
    let build: Build
    let node: Coordinator
    let keys: VertexKeys
    private let destinations: [CacheDestination]

    /// Validates the options before any export runs.
    init(build: Build, node: Coordinator, keys: VertexKeys) throws {
        self.build = build
        self.node = node
        self.keys = keys
        let stores = node.cacheStores(for: build.request.session)
        destinations = try build.request.cacheExports.compactMap { option in
            do { return try CacheDestination(option, stores: stores, sharesLoopback: node.dialer.sharesLoopback) } catch
            {
                guard option.attributes["ignore-error"] == "true" else { throw error }
                build.progress.warn("ignoring a failed cache export", "the cache will not be exported: \(error)")
                return nil
            }
        }
        for warning in destinations.flatMap(\.target.warnings) {
            build.progress.warn("checking cache exports", warning)
        }
    }

    private var export: RemoteCacheExport { RemoteCacheExport(build: build, node: node, keys: keys) }

    /// Adds the inline cache records to the result's metadata, if the client requested them.
    func inlining(_ result: BuildResult) async throws -> BuildResult {
        guard destinations.contains(where: \.isInline) else { return result }
        var result = result
        for tree in try await build.trees(of: result) {
            let records = try await build.progress.around("preparing layers for inline cache") { _ in
                try await export.inlineRecords(of: tree)
            }
            guard let records else { continue }
            let key = ExportInput.inlineCacheKey
            result.metadata[tree.platform.isEmpty ? key : "\(key)/\(tree.platform)"] = records
        }
        return result
    }

    /// Writes the caches after the result was exported, and returns the additions to the exporter response.
    ///
    /// With `ignore-error=true`, a failure is only a warning.
    func run(_ result: BuildResult) async throws -> [String: String] {
        var response: [String: String] = [:]
        for destination in destinations where !destination.isInline {
            // With BuildKit's single key, every directory would get the manifest of the last export.
            let ownKey =
                destinations.count > 1 ? destination.option.attributes["dest"].map { "cache.manifest:" + $0 } : nil
            if let ownKey { response[ownKey] = "" }
            do {
                let added = try await run(destination, result)
                response.merge(added) { $1 }
                if let ownKey { response[ownKey] = added["cache.manifest"] ?? "" }
            } catch {
                try Task.checkCancellation()
                guard destination.target.ignoresErrors else { throw error }
                build.progress.warn("ignoring a failed cache export", "the cache was not exported: \(error)")
            }
        }
        return response
    }

    private func run(_ destination: CacheDestination, _ result: BuildResult) async throws -> [String: String] {
        try await build.progress.around(destination.title) { vertex in
            try await CorruptDataError.retrying { isRetry in
                let held = LayerPins(node.snapshots)
                defer { held.release() }
                var trees = try await build.trees(of: result)
                // Replaces quarantined layers, which would otherwise be omitted.
                if isRetry { trees = try await build.fetch(trees, in: held) }
                return try await export.write(trees, to: destination, progress: build.progress.reporter(for: vertex))
            }
        }
    }
}

/// One validated `--cache-to`.
struct CacheDestination: Sendable {
    let option: CacheOption
    let target: CacheTarget
    /// Whether only this node reaches the backend: a client directory, or a server on loopback.
    let isCoordinatorOnly: Bool
    private let stores: CacheBackends

    init(_ option: CacheOption, stores: CacheBackends, sharesLoopback: Bool) throws {
        (self.option, self.stores) = (option, stores)
        target = try CacheTarget(exporting: option)
        isCoordinatorOnly = target.backend.isClientDirectory || target.backend.isOnLoopback && !sharesLoopback
    }

    /// The name of the export's vertex, as in BuildKit.
    var title: String { target.backend.exportTitle }
    /// Whether the records go into the image configs, with nothing written elsewhere.
    var isInline: Bool { target.backend == .inline }

    func open() throws -> any CacheWriter {
        guard let writer = try stores.writer(to: target) else {
            throw BuildError("a cache of type \(option.type) has no backend to write to")
        }
        return writer
    }
}

extension Coordinator {
    func cacheStores(for session: (any ClientSession)?) -> CacheBackends {
        CacheBackends(registry: exports.runner.registry, session: session)
    }

    /// Creates the importer for these `--cache-from` options.
    func imports(
        _ options: [CacheOption], session: (any ClientSession)?, keys: VertexKeys, progress: BuildProgress
    ) -> RemoteCacheImports {
        let stores = cacheStores(for: session)
        let backends = options.map { option in
            RemoteCacheImports.Backend(
                name: option.attributes["ref"] ?? option.attributes["src"] ?? option.type,
                open: { try stores.reader(of: CacheTarget(importing: option)) })
        }
        return RemoteCacheImports(backends, keys: keys, node: self, progress: progress)
    }
}

extension CacheTarget.Backend {
    fileprivate var isClientDirectory: Bool { if case .directory = self { true } else { false } }

    fileprivate var isOnLoopback: Bool {
        switch self {
        case .registry(let reference, _): RegistryClient.isLoopback(reference.host)
        case .github(let place): RegistryClient.isLoopback(place.url)
        case .bucket(let place): place.endpoint.map(RegistryClient.isLoopback) ?? false
        case .directory, .inline: false
        }
    }

    /// The name of the export's vertex, as in BuildKit.
    fileprivate var exportTitle: String {
        switch self {
        case .registry: "exporting cache to registry"
        case .directory: "exporting cache to client directory"
        case .inline: "exporting inline cache"
        case .github: "exporting to GitHub Actions Cache"
        case .bucket: "exporting cache to Amazon S3"
        }
    }
}

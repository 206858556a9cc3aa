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
    private let destinations: [CacheDestination]

    /// Validates the options before any export runs.
    init(build: Build) throws {
        self.build = build
        destinations = try build.request.cacheExports.compactMap { option in
            do { return try CacheDestination(option) } catch {
                guard option.attributes["ignore-error"] == "true" else { throw error }
                build.progress.warn("ignoring a failed cache export", "the cache will not be exported: \(error)")
                return nil
            }
        }
        for warning in destinations.flatMap(\.target.warnings) {
            build.progress.warn("checking cache exports", warning)
        }
    }

    private var export: RemoteCacheExport { RemoteCacheExport(build: build) }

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
        try await build.progress.around(destination.target.backend.exportTitle) { vertex in
            try await CorruptDataError.retrying { isRetry in
                let held = LayerPins(build.node.snapshots)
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

    init(_ option: CacheOption) throws {
        self.option = option
        target = try CacheTarget(exporting: option)
    }

    /// Whether the records go into the image configs, with nothing written elsewhere.
    var isInline: Bool { target.backend == .inline }
}

extension CacheTarget.Backend {
    var isClientDirectory: Bool { if case .directory = self { true } else { false } }

    var isOnLoopback: Bool {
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

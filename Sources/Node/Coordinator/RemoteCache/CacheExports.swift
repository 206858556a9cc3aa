internal import ClusterCache
internal import Exporters
internal import Interfaces
internal import OCI

/// All that a build has to leave in caches outside the cluster: each `--cache-to`, in their order.
struct CacheExports: Sendable {
    let build: Build
    let node: Coordinator
    let keys: VertexKeys
    private let destinations: [CacheDestination]

    /// Checks what the client wants, before anything runs for it.
    init(build: Build, node: Coordinator, keys: VertexKeys) throws {
        self.build = build
        self.node = node
        self.keys = keys
        destinations = try build.request.cacheExports.compactMap { option in
            do { return try node.destination(option, of: build.request.session) } catch {
                guard option.attributes["ignore-error"] == "true" else { throw error }
                build.progress.warn("ignoring a failed cache export", "the cache will not be exported: \(error)")
                return nil
            }
        }
        for remark in destinations.flatMap(\.remarks) { build.progress.warn("checking cache exports", remark) }
    }

    private var export: CacheExport { CacheExport(build: build, node: node, keys: keys) }

    /// The result with the records that its images carry in their configs, if the client wants that.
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

    /// Writes the caches once the result is exported.
    ///
    /// With `ignore-error=true` the client sees the error, and the build is a success.
    ///
    /// - Returns: what they add to the exporter response.
    func run(_ result: BuildResult) async throws -> [String: String] {
        var response: [String: String] = [:]
        for destination in destinations where !destination.isInline {
            // BuildKit's one key would give every directory the manifest of the last export.
            let ownKey =
                destinations.count > 1 ? destination.option.attributes["dest"].map { "cache.manifest:" + $0 } : nil
            if let ownKey { response[ownKey] = "" }
            do {
                let added = try await run(destination, result)
                response.merge(added) { $1 }
                if let ownKey { response[ownKey] = added["cache.manifest"] ?? "" }
            } catch {
                try Task.checkCancellation()
                guard destination.ignoresErrors else { throw error }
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
                // Replaces the layers that were quarantined, which would otherwise be left out.
                if isRetry { trees = try await build.fetch(trees, in: held) }
                return try await export.write(trees, to: destination) {
                    [progress = build.progress] status in
                    progress.status(of: vertex, status)
                }
            }
        }
    }
}

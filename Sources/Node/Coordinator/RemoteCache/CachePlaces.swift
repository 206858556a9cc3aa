internal import Cluster
internal import ContentStore
internal import Execution
internal import Interfaces
internal import OCI
internal import Registry
internal import RemoteCache

/// One `--cache-to`, checked.
struct CacheDestination: Sendable {
    /// What progress calls the export (the words of BuildKit).
    var title: String
    /// Whether the records go into the images' own configs; nothing is written beside them then.
    var isInline = false
    /// Whether the results of all steps are written, and not only those whose layers are in the result (`mode=max`).
    var hasEverything = false
    /// Whether the build is a success without the cache.
    var ignoresErrors = false
    /// How also those layers are packed that come packed otherwise; nil when they stay as they are.
    var forcedCompression: LayerCompression?
    /// Whether only this node reaches the place: a directory of the client's.
    var isCoordinatorOnly = false
    /// The cache as the client has named it.
    var option: CacheOption
    /// What of the client's wishes has no effect, in words for it.
    var remarks: [String] = []
    var open: @Sendable () throws -> any CacheWriter
}

/// The places that `--cache-from` and `--cache-to` name.
extension Coordinator {
    /// Caches that a build reads.
    func imports(
        _ options: [CacheOption], session: (any ClientSession)?, keys: VertexKeys, progress: BuildProgress
    ) -> CacheImports {
        let stores = CacheBackends(registry: exports.runner.registry, session: session)
        let places = options.map { option in
            CacheImports.Place(
                name: option.attributes["ref"] ?? option.attributes["src"] ?? option.type,
                open: { try stores.reader(of: CacheTarget(importing: option)) })
        }
        return CacheImports(places, keys: keys, node: self, progress: progress)
    }

    /// Checks a `--cache-to`, before anything runs for it.
    func destination(_ option: CacheOption, of session: (any ClientSession)?) throws -> CacheDestination {
        let target = try CacheTarget(exporting: option)
        let stores = CacheBackends(registry: exports.runner.registry, session: session)
        return CacheDestination(
            title: target.backend.exportTitle, isInline: target.backend == .inline, hasEverything: target.mode == .max,
            ignoresErrors: target.ignoresErrors,
            forcedCompression: target.isCompressionForced ? target.compression : nil,
            isCoordinatorOnly: target.backend.isOfClient || target.backend.isOnLoopback && !dialer.sharesLoopback, option: option,
            remarks: target.warnings
        ) {
            guard let writer = try stores.writer(to: target) else {
                throw BuildError("a cache of type \(option.type) has no place of its own")
            }
            return writer
        }
    }
}

extension CacheTarget.Backend {
    fileprivate var isOfClient: Bool { if case .directory = self { true } else { false } }

    fileprivate var isOnLoopback: Bool {
        switch self {
        case .registry(let reference, _): RegistryClient.isLoopback(reference.host)
        case .github(let place): RegistryClient.isLoopback(place.url)
        case .bucket(let place): place.endpoint.map(RegistryClient.isLoopback) ?? false
        case .directory, .inline: false
        }
    }

    /// What progress calls an export there (the words of BuildKit).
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

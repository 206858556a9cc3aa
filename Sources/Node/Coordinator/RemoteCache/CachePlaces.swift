internal import Cluster
internal import ContentStore
internal import Execution
internal import Interfaces
internal import OCI
internal import Registry
internal import RemoteCache

/// One `--cache-to`, checked.
struct CacheDestination: Sendable {
    let option: CacheOption
    let target: CacheTarget
    /// Whether only this node reaches the backend: a client directory, or a server on loopback.
    let isCoordinatorOnly: Bool
    private let stores: CacheStores

    /// Validates the option, before anything runs for it.
    init(_ option: CacheOption, stores: CacheStores, sharesLoopback: Bool) throws {
        (self.option, self.stores) = (option, stores)
        target = try CacheTarget(exporting: option)
        isCoordinatorOnly = target.place.isOfClient || target.place.isOnLoopback && !sharesLoopback
    }

    /// The name of the export's vertex, as in BuildKit.
    var title: String { target.place.exportTitle }
    /// Whether the records go into the image configs, with nothing written elsewhere.
    var isInline: Bool { target.place == .inline }

    func open() throws -> any CacheWriter {
        guard let writer = try stores.writer(to: target) else {
            throw BuildError("a cache of type \(option.type) has no backend to write to")
        }
        return writer
    }
}

/// The places that `--cache-from` and `--cache-to` name.
extension Coordinator {
    func cacheStores(for session: (any ClientSession)?) -> CacheStores {
        CacheStores(registry: exports.runner.registry, session: session)
    }

    /// Caches that a build reads.
    func imports(
        _ options: [CacheOption], session: (any ClientSession)?, keys: VertexKeys, progress: BuildProgress
    ) -> CacheImports {
        let stores = cacheStores(for: session)
        let places = options.map { option in
            CacheImports.Place(
                name: option.attributes["ref"] ?? option.attributes["src"] ?? option.type,
                open: { try stores.reader(of: CacheTarget(importing: option)) })
        }
        return CacheImports(places, keys: keys, node: self, progress: progress)
    }

    }

extension CacheTarget.Place {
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

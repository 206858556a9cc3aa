internal import Foundation
internal import Interfaces
internal import OCI
internal import Synchronization

/// Knows which layers a Docker engine has, so that the archive for `docker load` can omit them.
///
/// The containerd image store does not list its blobs, and chain IDs are not enough: it accepts an archive without a
/// layer that it has in another compression, and that image runs but cannot be pushed. The client therefore records
/// the blobs of the images that it loads, and expects those of the images that still exist. An image can exist without
/// some of them, as after a pull of one of its platforms, so each load is verified.
///
/// An engine that does not answer has no layers. The methods block.
final class DockerEngine: Sendable {
    /// The limit for one query of the engine.
    private static let queryTimeout = Duration.seconds(10)
    /// The age at which the list of layers is read again, because images may be removed during a long build.
    private static let inventoryAgeMax = Duration.seconds(5)
    /// The number of images, newest first, whose layers are considered; it bounds the time and the command line.
    private static let imagesMax = 500
    /// The number of loaded images that are recorded.
    private static let recordsMax = 100

    private struct Inventory {
        var layers: [DockerEngineStore: Set<Digest>] = [:]
        /// The engine's ID, if it uses the containerd image store.
        var containerdEngine: String?
        let time = ContinuousClock.now
    }

    private struct LoadedImage: Codable {
        var engine: String
        var id: String
        var blobs: [String]
    }

    // swift-format-ignore: AlwaysUseLowerCamelCase
    private struct Inspection: Decodable {
        struct Manifest: Decodable {
            /// Whether the engine has the config and all layers.
            var Available: Bool
        }

        var Manifests: [Manifest]
    }

    private let context: String?
    private let inventory = Mutex<Inventory?>(nil)
    /// The blobs that the node has asked about, which are the layers of the image that it sends.
    private let requested = Mutex<Set<Digest>>([])
    /// Whether the next archive may lack layers.
    private let hasReportedLayer = Atomic(false)

    /// `context` is the Docker context of another engine.
    init(context: String?) { self.context = context }

    /// Reads the list of layers ahead of the first question.
    func prefetch() { _ = currentInventory() }

    func has(_ digest: Digest, in store: DockerEngineStore) -> Bool {
        if store == .blobs { requested.withLock { _ = $0.insert(digest) } }
        guard currentInventory().layers[store]?.contains(digest) == true else { return false }
        hasReportedLayer.store(true, ordering: .sequentiallyConsistent)
        return true
    }

    /// Runs `send`, which loads the image with this digest, and records the image's blobs.
    ///
    /// - Throws: `OutputError.missingLayers` if the archive may have omitted a layer that the engine lacks. The node then
    ///   sends all layers.
    func load(_ image: String?, send: () async throws -> Void) async throws {
        let mayLackLayers = hasReportedLayer.exchange(false, ordering: .sequentiallyConsistent)
        try await send()
        guard let image, let engine = inventory.withLock({ $0?.containerdEngine }) else { return }
        guard isComplete(image) else {
            guard mayLackLayers else { return }
            Self.save(Self.records().filter { $0.engine != engine })
            throw OutputError.missingLayers
        }
        let loaded = LoadedImage(engine: engine, id: image, blobs: requested.withLock { $0.map(\.description) })
        Self.save([loaded] + Self.records().filter { $0.engine != engine || $0.id != image })
    }

    /// Whether the containerd image store has the blobs of all platforms of an image; false before Docker 28.
    ///
    /// `docker load` checks only the engine's own platform, and no command of the CLI prints this field of API 1.48.
    private func isComplete(_ image: String) -> Bool {
        guard Digest(image) != nil else { return false }
        let request = "GET /images/\(image)/json?manifests=1 HTTP/1.0\r\nHost: docker\r\n\r\n"
        // The input stays open, because the engine cancels a request at its end.
        let program = try? ClientProgram(command(["system", "dial-stdio"]), input: request, timeout: Self.queryTimeout)
        guard let body = try? program?.readOutput().components(separatedBy: "\r\n\r\n").last,
            let manifests = try? JSONDecoder().decode(Inspection.self, from: Data(body.utf8)).Manifests
        else { return false }
        return !manifests.isEmpty && manifests.allSatisfy(\.Available)
    }

    /// A failure only makes the next load slower.
    private static func save(_ records: [LoadedImage]) {
        guard let file = recordFile else { return }
        try? FileManager.default.createDirectory(
            at: file.deletingLastPathComponent(), withIntermediateDirectories: true)
        try? JSONEncoder().encode(Array(records.prefix(recordsMax))).write(to: file, options: .atomic)
    }

    /// Returns the `docker` command line for this engine.
    func command(_ arguments: [String]) -> [String] {
        ["docker"] + (context.map { ["--context", $0] } ?? []) + arguments
    }

    /// Returns the engine's ID and its kind of image store; nil if it does not answer.
    func identify() -> (id: String, usesContainerdStore: Bool)? {
        query(["info", "--format", "{{.ID}} {{.DriverStatus}}"]).first.map {
            (String($0.prefix { $0 != " " }), $0.contains("io.containerd.snapshotter"))
        }
    }

    private func currentInventory() -> Inventory {
        inventory.withLock { known in
            if let known, known.time.duration(to: .now) < Self.inventoryAgeMax { return known }
            let fresh = readInventory()
            known = fresh
            return fresh
        }
    }

    private func readInventory() -> Inventory {
        guard let (engine, usesContainerdStore) = identify() else { return Inventory() }
        let images = query(["image", "ls", "--all", "--quiet", "--no-trunc"])
        if usesContainerdStore {
            let blobs = Self.records().filter { $0.engine == engine && images.contains($0.id) }.flatMap(\.blobs)
            return Inventory(layers: [.blobs: Set(blobs.compactMap { Digest($0) })], containerdEngine: engine)
        }
        guard !images.isEmpty else { return Inventory() }
        let format = "{{range .RootFS.Layers}}{{.}} {{end}}"
        let chains = query(["image", "inspect", "--format", format] + images.prefix(Self.imagesMax)).flatMap { line in
            Digest.chainIDs(line.split(separator: " ").compactMap { Digest(String($0)) })
        }
        return Inventory(layers: [.chains: Set(chains)])
    }

    /// Returns the lines that a command prints, also if it fails, as `inspect` does when one image is gone.
    private func query(_ arguments: [String]) -> [String] {
        let output = try? ClientProgram(command(arguments), timeout: Self.queryTimeout).finish().output
        return (output ?? "").split(separator: "\n").map(String.init)
    }

    private static var recordFile: URL? { ClientCache.path(of: "loaded-images.json").map { URL(fileURLWithPath: $0) } }

    private static func records() -> [LoadedImage] {
        recordFile.flatMap { try? JSONDecoder().decode([LoadedImage].self, from: Data(contentsOf: $0)) } ?? []
    }
}

internal import FoundationEssentials
package import OCI
internal import Registry

/// One platform's image in a registry, archive or layout, with its provenance.
package struct StoredImage: Sendable {
    /// The maximum size of a statement: a provenance of up to 32 MiB, plus its envelope.
    private static let statementBytesMax = 48 << 20
    private static let provenanceType = "https://slsa.dev/provenance/"
    private static let predicateKey = "in-toto.io/predicate-type"
    private static let referenceKey = "vnd.docker.reference.digest"

    package let platform: Platform
    package let configuration: ImageConfig
    /// The config JSON.
    package let configurationText: [UInt8]
    package let layers: [Descriptor]
    /// The provenance as an in-toto statement, if the image has one.
    package let provenance: [UInt8]?
    let store: any ImageStore

    /// Reads the image for `platform`; without one, the only image or that for this machine.
    ///
    /// - Throws: `StoredImageError` if the image is missing or corrupt; the store's errors.
    package init(in store: any ImageStore, platform wanted: Platform?, readsProvenance: Bool = true) async throws {
        let root = try await store.document(store.root)
        var entry: Digest = store.root
        var statements: Digest?
        if let outer = try? JSONDecoder().decode(ImageIndex.self, from: Data(root)) {
            let index = try await outer.flattened(for: wanted ?? .host) {
                try Self.decode(await store.document($0.digest), $0.digest, "an index")
            }
            let images = index.manifests.filter { $0.annotations?[Self.referenceKey] == nil }
            entry = try Self.choose(among: images, for: wanted).digest
            statements = index.manifests.first { $0.annotations?[Self.referenceKey] == entry.description }?.digest
        }
        let manifest: ImageManifest = try Self.decode(
            entry == store.root ? root : try await store.document(entry), entry, "an image's manifest")
        configurationText = try await store.blob(manifest.config, bytesMax: Repository.configBytesMax)
        configuration = try Self.decode(configurationText, manifest.config.digest, "an image's configuration")
        platform = configuration.platform
        layers = manifest.layers
        guard layers.count == configuration.rootfs.diffIDs.count else {
            throw StoredImageError.corrupt(
                entry, "it has \(layers.count) layers, but its config has a different number of diff ids")
        }
        self.store = store
        provenance = try await Self.provenance(readsProvenance ? statements : nil, in: store)
    }

    /// Downloads and reads a layer; 0 is the lowest.
    package func files(ofLayer index: Int) async throws -> LayerFiles {
        try LayerFiles(archive: await store.file(layers[index]), expecting: configuration.rootfs.diffIDs[index])
    }

    private static func choose(among images: [Descriptor], for wanted: Platform?) throws -> Descriptor {
        func isFor(_ platform: Platform, _ image: Descriptor) -> Bool {
            guard let own = image.platform else { return images.count == 1 }
            return own.os == platform.os && own.architecture == platform.architecture
                && (platform.variant == nil || own.variant == nil || own.variant == platform.variant)
        }
        let only = wanted == nil && images.count == 1 ? images[0] : nil
        let found = only ?? images.first { isFor(wanted ?? .host, $0) }
        guard let found else {
            let names = images.compactMap { $0.platform?.description }
            throw StoredImageError.noPlatform(wanted ?? .host, names)
        }
        return found
    }

    private static func decode<Value: Decodable>(_ text: [UInt8], _ digest: Digest, _ what: String) throws -> Value {
        do { return try JSONDecoder().decode(Value.self, from: Data(text)) } catch {
            throw StoredImageError.corrupt(digest, "it is not \(what)")
        }
    }

    private static func provenance(_ manifest: Digest?, in store: any ImageStore) async throws -> [UInt8]? {
        guard let manifest else { return nil }
        let statements: ImageManifest = try decode(
            try await store.document(manifest), manifest, "a manifest of attestations")
        let layer = statements.layers.first { $0.annotations?[predicateKey]?.hasPrefix(provenanceType) == true }
        guard let layer else { return nil }
        return try await store.blob(layer, bytesMax: statementBytesMax)
    }
}

/// An error while reading a stored image.
package enum StoredImageError: Error, Hashable, CustomStringConvertible {
    case noPlatform(Platform, [String])
    case corrupt(Digest, String)
    case missing(Digest)
    case noImage(String)
    case dockerArchive(String)
    case noArchive(String, String)
    case noProvenance

    package var description: String {
        switch self {
        case .noPlatform(let platform, let others):
            "it has no image for \(platform), only for \(others.joined(separator: ", ")): choose one with --platform"
        case .corrupt(let digest, let why): "its blob \(digest) is corrupt: \(why)"
        case .missing(let digest): "its blob \(digest) is missing"
        case .noProvenance:
            "it has no provenance attestation: build it with --provenance=mode=max"
        case .noArchive(let place, let why): "\(place) is not a readable image archive: \(why)"
        case .dockerArchive(let place):
            "it has Docker's older format: convert it with `skopeo copy docker-archive:\(place) oci-archive:NEW.tar`"
        case .noImage(let place): "\(place) contains no image: expected an OCI layout"
        }
    }
}

internal import Client
internal import Foundation
internal import ImageDiff
internal import OCI
internal import Registry

/// An image that a user has named; at least one field is set.
struct NamedImage: Sendable {
    /// The reference of the build that has made it.
    var build: String?
    /// Its registry reference or path.
    var location: String?
}

/// Reads images with the user's own logins, each image and each layer once.
actor ImageDownloads {
    nonisolated let scratch: ScratchDirectories = ScratchDirectories()
    private let platform: Platform?
    private let config: String?
    private var images: [String: StoredImage] = [:]
    private var known: [Digest: LayerFiles] = [:]

    /// `config` is a node's file with registry settings.
    init(platform: Platform?, config: String?) {
        self.platform = platform
        self.config = config
    }

    func configuration(of location: String) async throws -> Data { Data(try await image(location).configurationText) }

    func whole(_ locations: [String]) async throws -> [(image: StoredImage, files: ImageFiles)] {
        var all: [(image: StoredImage, files: ImageFiles)] = []
        for location in locations {
            let image: StoredImage = try await image(location)
            var layers: [LayerFiles] = []
            for index in image.layers.indices { layers.append(try await layer(index, of: location)) }
            all.append((image, ImageFiles(layers, steps: ImageDifference.steps(of: image.configuration))))
        }
        return all
    }

    /// Returns layers by diff ID; nil, before any is downloaded, if one is in none of the images that can be read.
    func layers(_ wanted: Set<Digest>, of named: [NamedImage]) async throws -> [Digest: LayerFiles]? {
        var places: [Digest: (index: Int, location: String)] = [:]
        // The registry of a build's image is asked only if the other image lacks a layer.
        for image in named.filter({ $0.build == nil }) + named.filter({ $0.build != nil }) {
            guard places.count < wanted.count, let location = image.location else { continue }
            for (index, diffID) in try await self.image(location).configuration.rootfs.diffIDs.enumerated()
            where wanted.contains(diffID) && places[diffID] == nil { places[diffID] = (index, location) }
        }
        guard places.count == wanted.count else { return nil }
        var layers: [Digest: LayerFiles] = [:]
        for (diffID, place) in places { layers[diffID] = try await layer(place.index, of: place.location) }
        return layers
    }

    private func image(_ location: String) async throws -> StoredImage {
        if let image = images[location] { return image }
        let image: StoredImage = try await reading(location) {
            let credentials: DockerConfig = try BuildRunner.credentials(ProcessInfo.processInfo.environment)
            let store: any ImageStore = try await ImageLocation.store(location, config: config, credentials, scratch)
            let image: StoredImage = try await StoredImage(in: store, platform: platform, readsProvenance: false)
            if let platform, (platform.os, platform.architecture) != (image.platform.os, image.platform.architecture) {
                throw StoredImageError.noPlatform(platform, [image.platform.description])
            }
            return image
        }
        images[location] = image
        return image
    }

    private func layer(_ index: Int, of location: String) async throws -> LayerFiles {
        let image: StoredImage = try await image(location)
        let diffID: Digest = image.configuration.rootfs.diffIDs[index]
        if let files = known[diffID] { return files }
        let files: LayerFiles = try await reading(location) { try await image.files(ofLayer: index) }
        known[diffID] = files
        return files
    }

    private func reading<Value>(_ location: String, _ body: () async throws -> Value) async throws -> Value {
        do { return try await body() } catch let error where error is StoredImageError || error is RegistryError {
            throw CommandError(ReplayReport.line("\(location) cannot be read: \(error)"))
        }
    }
}

internal import GoFormats
package import OCI

/// The distinct sources of a build, with their digests.
package struct ProvenanceSources: Sendable, Hashable {
    /// An image from a registry or from an OCI layout on the client.
    package struct Image: Sendable, Hashable {
        package var reference: Reference
        package var platform: Platform?
        package var digest: Digest?
        /// Whether it came from an OCI layout on the client.
        package var isLocal: Bool

        package init(reference: Reference, platform: Platform?, digest: Digest?, isLocal: Bool = false) {
            self.reference = reference
            self.platform = platform
            self.digest = digest
            self.isLocal = isLocal
        }
    }

    /// A Git bundle that was read instead of a repository.
    struct Bundle: Sendable, Hashable {
        var reference: Reference
        var isLocal: Bool
        /// The repository's redacted URL with `#REF`.
        var address: String
    }

    package private(set) var images: [Image] = []
    /// Single blobs of images, used as files.
    private(set) var blobs: [Image] = []
    /// Commits by URL with `#REF`.
    package private(set) var repositories: [String: String] = [:]
    private(set) var bundles: Set<Bundle> = []
    /// Digests of downloaded files by URL.
    package private(set) var files: [String: Digest] = [:]
    /// Names of the client's directories.
    package private(set) var directories: Set<String> = []

    package init() {}

    package mutating func add(_ image: Image) {
        let isKnown = images.contains {
            $0.reference == image.reference && $0.isLocal == image.isLocal && $0.platform == image.platform
        }
        if !isKnown { images.append(image) }
    }

    mutating func add(blob: Image) {
        if !blobs.contains(blob) { blobs.append(blob) }
    }

    package mutating func addRepository(_ address: String, commit: String) {
        repositories[URLCredentials.masked(url: address)] = commit
    }

    mutating func add(_ bundle: Bundle) { bundles.insert(bundle) }

    package mutating func addFile(_ address: String, digest: Digest) {
        files[URLCredentials.masked(url: address)] = digest
    }

    package mutating func addDirectory(_ name: String) { directories.insert(name) }

    package mutating func merge(_ other: ProvenanceSources) {
        for image in other.images { add(image) }
        for blob in other.blobs { add(blob: blob) }
        repositories.merge(other.repositories) { own, _ in own }
        bundles.formUnion(other.bundles)
        files.merge(other.files) { own, _ in own }
        directories.formUnion(other.directories)
    }

    /// Removes digest references to images that are also listed by tag.
    ///
    /// Frontends pin every image that they resolve.
    package mutating func removePinnedDuplicates() {
        func name(_ image: Image) -> String { image.reference.name + ":" + (image.reference.tag ?? "latest") }
        let tagged = Set(images.filter { $0.reference.digest == nil }.map(name))
        images.removeAll { $0.reference.digest != nil && tagged.contains(name($0)) }
    }

    /// Keeps only the `platform` variant of images that were resolved for all of `platforms`.
    package mutating func keepImages(for platform: Platform, of platforms: [Platform]) {
        func isFor(_ wanted: Platform, _ image: Image) -> Bool {
            image.platform.map { $0.os == wanted.os && $0.architecture == wanted.architecture } ?? false
        }
        let everywhere = Set(images.map(\.reference)).filter { reference in
            platforms.allSatisfy { wanted in
                images.contains { $0.reference == reference && isFor(wanted, $0) }
            }
        }
        images.removeAll { everywhere.contains($0.reference) && $0.platform != nil && !isFor(platform, $0) }
    }

    private static func sortKey(_ image: Image) -> (String, String) {
        (image.reference.description, image.platform?.description ?? "")
    }

    private static func material(_ image: Image, file: PackageURL.File? = nil) -> Material {
        let url = PackageURL(of: image.reference, platform: image.platform, isLayout: image.isLocal, file: file)
        return Material(uri: url.description, sha256: image.digest)
    }

    /// Returns the material for a bundle, which names the repository that it replaces.
    private static func material(_ bundle: Bundle) -> Material {
        // The digest is listed separately; it is not part of a name that others could resolve.
        var reference = bundle.reference
        reference.digest = nil
        return Material(
            uri: PackageURL(of: reference, isLayout: bundle.isLocal, file: .bundle(of: bundle.address)).description,
            sha256: bundle.reference.digest)
    }

    /// The sources that others can fetch and verify, in a stable order: images, blobs, repositories, bundles, files.
    var materials: [Material] {
        let images = images.sorted { Self.sortKey($0) < Self.sortKey($1) }.map { Self.material($0) }
        let blobs = blobs.sorted { Self.sortKey($0) < Self.sortKey($1) }.map { Self.material($0, file: .blob) }
        let repositories = repositories.sorted { $0.key < $1.key }.map { Material(uri: $0.key, commit: $0.value) }
        let bundles = bundles.map { Self.material($0) }.sorted { $0.uri < $1.uri }
        let files = files.sorted { $0.key < $1.key }.map { Material(uri: $0.key, sha256: $0.value) }
        return images + blobs + repositories + bundles + files
    }
}

/// One source in a predicate.
package struct Material: Sendable, Hashable, Codable {
    package var uri: String
    package var digest: [String: String]?
}

extension Material {
    init(uri: String, sha256: Digest?) { self.init(uri: uri, digest: sha256.map { ["sha256": $0.hex] }) }

    /// Creates the material for a SHA-1 or SHA-256 commit.
    init(uri: String, commit: String) {
        self.init(uri: uri, digest: [commit.count == 64 ? "sha256" : "sha1": commit])
    }
}

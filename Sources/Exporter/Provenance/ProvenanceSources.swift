package import OCI

/// What a build was made from, each source once, with the digest that it had.
package struct ProvenanceSources: Sendable, Hashable {
    /// An image, or one of the client's layouts.
    package struct Image: Sendable, Hashable {
        package var reference: Reference
        package var platform: Platform?
        package var digest: Digest?
        /// Whether it came from a layout of the client's.
        package var isLocal: Bool

        package init(reference: Reference, platform: Platform?, digest: Digest?, isLocal: Bool = false) {
            self.reference = reference
            self.platform = platform
            self.digest = digest
            self.isLocal = isLocal
        }
    }

    /// One blob of an image, as a file.
    struct Blob: Sendable, Hashable {
        var reference: Reference
        var isLocal: Bool
    }

    /// A file with a part of a repository, which was read in place of the repository.
    struct Bundle: Sendable, Hashable {
        var reference: Reference
        var isLocal: Bool
        /// Address of the repository with `#REF`.
        var address: String

        init(reference: Reference, isLocal: Bool, address: String) {
            self.reference = reference
            self.isLocal = isLocal
            self.address = Redaction.address(address)
        }
    }

    package private(set) var images: [Image] = []
    private(set) var blobs: [Blob] = []
    /// Address with `#REF` → commit.
    package private(set) var repositories: [String: String] = [:]
    private(set) var bundles: Set<Bundle> = []
    /// Address → digest of the file.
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

    mutating func add(_ blob: Blob) {
        if !blobs.contains(blob) { blobs.append(blob) }
    }

    package mutating func addRepository(_ address: String, commit: String) {
        repositories[Redaction.address(address)] = commit
    }

    mutating func add(_ bundle: Bundle) { bundles.insert(bundle) }

    package mutating func addFile(_ address: String, digest: Digest) { files[Redaction.address(address)] = digest }

    package mutating func addDirectory(_ name: String) { directories.insert(name) }

    package mutating func merge(_ other: ProvenanceSources) {
        for image in other.images { add(image) }
        for blob in other.blobs { add(blob) }
        repositories.merge(other.repositories) { own, _ in own }
        bundles.formUnion(other.bundles)
        files.merge(other.files) { own, _ in own }
        directories.formUnion(other.directories)
    }

    /// Leaves out an image by digest where the same one is there by its tag: a frontend pins what it has looked up.
    package mutating func removePinnedDuplicates() {
        func name(_ image: Image) -> String { image.reference.name + ":" + (image.reference.tag ?? "latest") }
        let tagged = Set(images.filter { $0.reference.digest == nil }.map(name))
        images.removeAll { $0.reference.digest != nil && tagged.contains(name($0)) }
    }

    /// Keeps of images that were looked up for each of `platforms` only those for `platform`.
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

    /// The file, with the repository that it stands for.
    private static func material(_ bundle: Bundle) -> Material {
        // The digest says which one it is, and belongs to no name that others could look up.
        var reference = bundle.reference
        reference.digest = nil
        return Material(
            uri: PackageURL(of: reference, isLayout: bundle.isLocal, file: .bundle(of: bundle.address)).description,
            digest: bundle.reference.digest.map { ["sha256": $0.hex] })
    }

    /// Everything that others can fetch and check, in a stable order: images, blobs, repositories, bundles, files.
    var materials: [Material] {
        func digests(_ digest: Digest?) -> [String: String]? { digest.map { ["sha256": $0.hex] } }
        return images.sorted { Self.sortKey($0) < Self.sortKey($1) }
            .map {
                Material(
                    uri: PackageURL(of: $0.reference, platform: $0.platform, isLayout: $0.isLocal).description,
                    digest: digests($0.digest))
            }
            + blobs.sorted { $0.reference.description < $1.reference.description }.map {
                Material(
                    uri: PackageURL(of: $0.reference, isLayout: $0.isLocal, file: .blob).description,
                    digest: digests($0.reference.digest))
            }
            + repositories.sorted { $0.key < $1.key }.map { Material(uri: $0.key, commit: $0.value) }
            + bundles.map(Self.material).sorted { $0.uri < $1.uri }
            + files.sorted { $0.key < $1.key }.map { Material(uri: $0.key, digest: digests($0.value)) }
    }
}

/// One source in a predicate.
package struct Material: Sendable, Hashable, Codable {
    package var uri: String
    package var digest: [String: String]?

    init(uri: String, digest: [String: String]?) {
        self.uri = uri
        self.digest = digest
    }

    /// Repositories name commits by SHA-1 or SHA-256.
    init(uri: String, commit: String) {
        self.init(uri: uri, digest: [commit.count == 64 ? "sha256" : "sha1": commit])
    }
}

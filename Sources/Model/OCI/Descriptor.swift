/// A reference to content: its media type, digest and size (OCI image-spec, "Content Descriptors").
package struct Descriptor: Hashable, Sendable, Codable {
    /// The sizes that are accepted from outside, up to 1 TiB, so that sums and ranges of them cannot overflow.
    package static let validSizes: ClosedRange<Int64> = 0...(1 << 40)

    package var mediaType: String
    package var digest: Digest
    /// Length of the content in bytes.
    package var size: Int64
    package var annotations: [String: String]?
    package var platform: Platform?
    package var artifactType: String?
    /// Alternative download locations, as used by non-distributable layers.
    package var urls: [String]?

    package init(
        mediaType: String, digest: Digest, size: Int64, annotations: [String: String]? = nil, platform: Platform? = nil
    ) {
        self.mediaType = mediaType
        self.digest = digest
        self.size = size
        self.annotations = annotations
        self.platform = platform
    }

    package init(from decoder: any Decoder) throws {
        let fields = try decoder.container(keyedBy: CodingKeys.self)
        mediaType = try fields.decode(String.self, forKey: .mediaType)
        digest = try fields.decode(Digest.self, forKey: .digest)
        size = try fields.decode(Int64.self, forKey: .size)
        annotations = try fields.decodeIfPresent([String: String].self, forKey: .annotations)
        platform = try fields.decodeIfPresent(Platform.self, forKey: .platform)
        artifactType = try fields.decodeIfPresent(String.self, forKey: .artifactType)
        urls = try fields.decodeIfPresent([String].self, forKey: .urls)
        guard Self.validSizes.contains(size) else {
            throw DecodingError.dataCorruptedError(
                forKey: .size, in: fields, debugDescription: "a size of \(size) bytes for \(digest)")
        }
    }
}

/// The media types of the OCI image-spec and of Docker's schema 2.
package enum MediaType {
    package static let ociIndex = "application/vnd.oci.image.index.v1+json"
    package static let ociManifest = "application/vnd.oci.image.manifest.v1+json"
    package static let ociConfig = "application/vnd.oci.image.config.v1+json"
    package static let ociLayer = "application/vnd.oci.image.layer.v1.tar"
    package static let ociLayerGzip = "application/vnd.oci.image.layer.v1.tar+gzip"
    package static let ociLayerZstd = "application/vnd.oci.image.layer.v1.tar+zstd"
    package static let dockerIndex = "application/vnd.docker.distribution.manifest.list.v2+json"
    package static let dockerManifest = "application/vnd.docker.distribution.manifest.v2+json"
    package static let dockerConfig = "application/vnd.docker.container.image.v1+json"
    package static let dockerLayer = "application/vnd.docker.image.rootfs.diff.tar"
    package static let dockerLayerZstd = "application/vnd.docker.image.rootfs.diff.tar.zstd"
    package static let dockerLayerGzip = "application/vnd.docker.image.rootfs.diff.tar.gzip"
    package static let dockerForeignLayer = "application/vnd.docker.image.rootfs.foreign.diff.tar"
    package static let dockerForeignLayerGzip = "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip"
    package static let ociNondistributableLayer = "application/vnd.oci.image.layer.nondistributable.v1.tar"
    package static let ociNondistributableLayerGzip =
        "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip"
    package static let ociNondistributableLayerZstd =
        "application/vnd.oci.image.layer.nondistributable.v1.tar+zstd"
}

internal import GoFormats
internal import ImageSource
internal import OCI

/// The manifest that attaches in-toto statements to an image, with one layer per statement.
struct AttestationManifest: Sendable {
    private static let artifactType = "application/vnd.docker.attestation.manifest.v1+json"
    private static let emptyType = "application/vnd.oci.empty.v1+json"
    /// The empty config, and its Base64 form.
    private static let empty = (text: Array("{}".utf8), data: "e30=")
    private static let platform = Platform(os: "unknown", architecture: "unknown")

    /// The image's manifest.
    let image: Descriptor
    /// The statement layers, annotated with their predicate types.
    let statements: [Descriptor]
    /// Whether the manifest is an OCI artifact that refers to the image.
    ///
    /// Older registries need a plain image manifest.
    let isArtifact: Bool

    /// Returns the layer descriptor of a statement.
    static func layer(_ digest: Digest, size: Int, predicateType: String) -> Descriptor {
        Descriptor(
            mediaType: AttestationStorage.statementType, digest: digest, size: Int64(size),
            annotations: [AttestationStorage.predicateKey: predicateType])
    }

    /// The config blob, which must be stored with the manifest.
    var config: [UInt8] {
        guard !isArtifact else { return Self.empty.text }
        return JSONValue([
            "architecture": Self.platform.architecture, "os": Self.platform.os, "config": JSONValue([:]),
            "rootfs": JSONValue(["type": "layers", "diff_ids": statements.map(\.digest.description)]),
        ]).compact
    }

    var configDescriptor: Descriptor {
        let config = config
        return Descriptor(
            mediaType: isArtifact ? Self.emptyType : MediaType.ociConfig, digest: Digest.of(config),
            size: Int64(config.count))
    }

    var document: JSONValue {
        let subject = Descriptor(mediaType: image.mediaType, digest: image.digest, size: image.size)
        return JSONValue([
            "schemaVersion": 2, "mediaType": MediaType.ociManifest,
            "artifactType": isArtifact ? Self.artifactType : nil,
            "config": configDescriptor.json + JSONValue(["data": isArtifact ? Self.empty.data : nil]),
            "layers": statements, "subject": isArtifact ? subject : nil,
        ])
    }

    /// Returns the manifest's entry in the image index.
    func descriptor(_ digest: Digest, size: Int) -> Descriptor {
        Descriptor(
            mediaType: MediaType.ociManifest, digest: digest, size: Int64(size),
            annotations: [
                AttestationStorage.referenceType: AttestationStorage.type,
                AttestationStorage.referenceDigest: image.digest.description,
            ], platform: Self.platform)
    }
}

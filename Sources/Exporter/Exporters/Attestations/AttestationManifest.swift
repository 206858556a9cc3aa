internal import GoFormats
internal import ImageSource
internal import OCI

/// The manifest that ties statements to an image: one layer a statement.
struct AttestationManifest: Sendable {
    private static let artifactType = "application/vnd.docker.attestation.manifest.v1+json"
    private static let emptyType = "application/vnd.oci.empty.v1+json"
    /// The content of configs that say nothing, and its Base64 form.
    private static let empty = (text: Array("{}".utf8), data: "e30=")
    private static let platform = Platform(os: "unknown", architecture: "unknown")

    /// The image's manifest.
    let image: Descriptor
    /// With annotations that name their predicates' types.
    let statements: [Descriptor]
    /// Whether it is an OCI artifact that refers to the image; else a plain image, which older registries need.
    let isArtifact: Bool

    /// A statement as a layer.
    static func layer(_ digest: Digest, size: Int, predicateType: String) -> Descriptor {
        Descriptor(
            mediaType: AttestationStorage.statementType, digest: digest, size: Int64(size),
            annotations: [AttestationStorage.predicateKey: predicateType])
    }

    /// The text of its config, which has to be stored beside it.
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

    /// Its entry in the index.
    func descriptor(_ digest: Digest, size: Int) -> Descriptor {
        Descriptor(
            mediaType: MediaType.ociManifest, digest: digest, size: Int64(size),
            annotations: [
                AttestationStorage.referenceType: AttestationStorage.type,
                AttestationStorage.referenceDigest: image.digest.description,
            ], platform: Self.platform)
    }
}

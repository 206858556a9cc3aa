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
        return JSONValue.object([
            JSONValue.Member("architecture", .string(Self.platform.architecture)),
            JSONValue.Member("os", .string(Self.platform.os)), JSONValue.Member("config", .object([])),
            JSONValue.Member(
                "rootfs",
                .object([
                    JSONValue.Member("type", .string("layers")),
                    JSONValue.Member("diff_ids", .array(statements.map { .string($0.digest.description) })),
                ])),
        ]).compact
    }

    var configDescriptor: Descriptor {
        let config = config
        return Descriptor(
            mediaType: isArtifact ? Self.emptyType : MediaType.ociConfig, digest: Digest.of(config),
            size: Int64(config.count))
    }

    var document: JSONValue {
        var members = [
            JSONValue.Member("schemaVersion", .integer(2)),
            JSONValue.Member("mediaType", .string(MediaType.ociManifest)),
        ]
        var config = configDescriptor.json
        if isArtifact {
            members.append(JSONValue.Member("artifactType", .string(Self.artifactType)))
            if case .object(let known) = config {
                config = .object(known + [JSONValue.Member("data", .string(Self.empty.data))])
            }
        }
        members.append(JSONValue.Member("config", config))
        members.append(JSONValue.Member("layers", .array(statements.map(\.json))))
        if isArtifact {
            let subject = Descriptor(mediaType: image.mediaType, digest: image.digest, size: image.size)
            members.append(JSONValue.Member("subject", subject.json))
        }
        return .object(members)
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

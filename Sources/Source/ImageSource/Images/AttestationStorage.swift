internal import OCI

/// The annotations and media types by which an image index refers to its attestations.
package enum AttestationStorage {
    package static let referenceType = "vnd.docker.reference.type"
    package static let type = "attestation-manifest"
    package static let referenceDigest = "vnd.docker.reference.digest"
    package static let statementType = "application/vnd.in-toto+json"
    package static let predicateKey = "in-toto.io/predicate-type"

    /// Returns the predicate type of a layer in an attestation manifest.
    static func predicateType(of layer: Descriptor) -> String? { layer.annotations?[predicateKey] }

    /// Finds the attestation manifest of an image in its index.
    static func entry(about image: Digest, in index: ImageIndex) -> Descriptor? {
        index.manifests.first {
            $0.annotations?[referenceType] == type && $0.annotations?[referenceDigest] == image.description
        }
    }

    /// Whether an index belongs to a Docker Hardened Image, whose attestations are referrers instead of index entries.
    static func usesReferrers(_ index: ImageIndex) -> Bool {
        index.annotations?["org.opencontainers.image.title"]?.hasPrefix("dhi/") == true
            && index.manifests.allSatisfy { $0.annotations?["com.docker.dhi.build.id"]?.isEmpty == false }
    }

    /// Whether a referrer is a provenance attestation.
    static func isProvenance(_ referrer: Descriptor) -> Bool {
        referrer.artifactType == statementType
            && predicateType(of: referrer)?.hasPrefix("https://slsa.dev/provenance/") == true
    }
}

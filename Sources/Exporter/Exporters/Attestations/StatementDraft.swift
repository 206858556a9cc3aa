internal import GoFormats
package import Interfaces
package import OCI

/// An in-toto statement whose subjects are filled in when the result is exported.
package struct StatementDraft: Sendable, Hashable {
    /// The in-toto type of all statements that PeerBuild writes.
    static let type = "https://in-toto.io/Statement/v1"
    /// The predicate type of SPDX documents.
    package static let spdx = "https://spdx.dev/Document"
    /// The prefix of the predicate types of all SLSA provenance versions.
    static let provenance = "https://slsa.dev/provenance/"

    /// The file name in `local` and `tar` exports.
    package var name: String
    package var predicateType: String
    /// The blob with the predicate as compact JSON, in the content store or at a peer.
    package var predicate: Descriptor
    /// The subjects; an empty list stands for the exported image or files.
    package var subjects: [Attestation.Subject]
    /// Whether the statement is attached only to images of the `image` exporter.
    package var isInlineOnly: Bool
    /// Whether this is the SBOM of the result itself, whose files are annotated with their layers.
    package var isCoreSBOM: Bool

    package init(
        name: String, predicateType: String, predicate: Descriptor, subjects: [Attestation.Subject],
        isInlineOnly: Bool = false, isCoreSBOM: Bool = false
    ) {
        self.name = name
        self.predicateType = predicateType
        self.predicate = predicate
        self.subjects = subjects
        self.isInlineOnly = isInlineOnly
        self.isCoreSBOM = isCoreSBOM
    }

    /// An in-toto subject.
    struct Named: Sendable, Hashable {
        var name: String
        /// Hex digests by algorithm.
        var digests: [String: String]

        init(_ name: String, _ digests: [String: String]) {
            self.name = name
            self.digests = digests
        }

        init(_ name: String, _ digest: Digest) { self.init(name, ["sha256": digest.hex]) }
    }

    /// Returns the complete statement; `exported` lists the image's names or the exported files.
    func statement(_ predicate: [UInt8], about exported: [Named]) -> JSONValue {
        var named: [Named] = []
        for subject in subjects.isEmpty ? [.exported(name: "")] : subjects {
            switch subject {
            case .exported(let name):
                for thing in exported {
                    named.append(thing)
                    if !name.isEmpty { named.append(Named(name, thing.digests)) }
                }
            case .named(let name, let digests): named.append(Named(name.isEmpty ? "_" : name, digests))
            }
        }
        return JSONValue([
            "_type": Self.type, "predicateType": predicateType,
            "subject": named.map { JSONValue(["name": $0.name, "digest": JSONValue(sorting: $0.digests)]) },
            "predicate": JSONValue.raw(predicate),
        ])
    }
}

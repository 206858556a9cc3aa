internal import GoFormats
package import OCI
package import Interfaces

/// An in-toto statement whose subjects are known when the result is exported.
package struct StatementDraft: Sendable, Hashable {
    /// What in-toto calls the form of all statements that are written.
    static let type = "https://in-toto.io/Statement/v1"
    /// The type of SPDX documents.
    package static let spdx = "https://spdx.dev/Document"
    /// What the types of all versions of SLSA provenance begin with.
    static let provenance = "https://slsa.dev/provenance/"

    /// The name of its file in exported directories and archives.
    package var name: String
    package var predicateType: String
    /// The predicate as compact JSON, in the content store or at a peer.
    package var predicate: Descriptor
    /// None mean what is exported.
    package var subjects: [Attestation.Subject]
    /// Whether it belongs only in images that are stored or pushed.
    package var isInlineOnly: Bool
    /// Whether it is the SBOM of the result itself, to which the layers of the files are added.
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

    /// Something that a statement is about, as in-toto writes it.
    struct Named: Sendable, Hashable {
        var name: String
        /// Hexadecimal digits by algorithm.
        var digests: [String: String]

        init(_ name: String, _ digests: [String: String]) {
            self.name = name
            self.digests = digests
        }

        init(_ name: String, _ digest: Digest) { self.init(name, ["sha256": digest.hex]) }
    }

    /// The whole statement; `exported` are the image's names or the exported files.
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

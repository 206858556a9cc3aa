import Files
import Foundation
import GoFormats
import Interfaces
import OCI
import Testing

@testable import Exporters
@testable import ImageSource

/// Statements, attestation manifests and file names, without an image.
@Suite struct AttestationDocumentTests {
    private static let image = Descriptor(mediaType: MediaType.ociManifest, digest: Digest.of([1]), size: 7)

    private static func draft(_ name: String, _ subjects: [Attestation.Subject] = []) -> StatementDraft {
        StatementDraft(
            name: name, predicateType: "https://example.com/t",
            predicate: Descriptor(mediaType: "application/json", digest: Digest.of([2]), size: 2), subjects: subjects)
    }

    @Test func `a statement's subject defaults to the exported artifact`() {
        let exported = [StatementDraft.Named("one", ["sha256": "aa"]), StatementDraft.Named("two", ["sha256": "aa"])]
        func subjects(_ subjects: [Attestation.Subject]) -> String {
            let text = String(
                decoding: Self.draft("a", subjects).statement(Array(#"{"x":1}"#.utf8), about: exported).compact,
                as: UTF8.self)
            let head =
                #"{"_type":"https://in-toto.io/Statement/v1","predicateType":"https://example.com/t","subject":["#
            #expect(text.hasPrefix(head) && text.hasSuffix(#"],"predicate":{"x":1}}"#))
            return String(text.dropFirst(head.count).dropLast(#"],"predicate":{"x":1}}"#.count))
        }
        let both = #"{"name":"one","digest":{"sha256":"aa"}},{"name":"two","digest":{"sha256":"aa"}}"#
        #expect(subjects([]) == both)
        #expect(subjects([.exported(name: "")]) == both)
        #expect(
            subjects([.named("", digests: ["sha512": "b", "sha256": "a"])])
                == #"{"name":"_","digest":{"sha256":"a","sha512":"b"}}"#)
    }

    @Test func `an attestation manifest is an OCI artifact with a subject, or a plain image manifest`() throws {
        struct Manifest: Decodable {
            struct Config: Decodable { var mediaType: String, digest: Digest, data: String? }
            var artifactType: String?
            var config: Config
            var layers: [Descriptor]
            var subject: Descriptor?
        }
        let layer = AttestationManifest.layer(Digest.of([4]), size: 9, predicateType: "t")
        for isArtifact in [true, false] {
            let made = AttestationManifest(image: Self.image, statements: [layer], isArtifact: isArtifact)
            let read = try JSONDecoder().decode(Manifest.self, from: Data(made.document.indented))
            #expect(read.layers == [layer])
            #expect(read.subject == (isArtifact ? Self.image : nil))
            #expect(read.artifactType == (isArtifact ? "application/vnd.docker.attestation.manifest.v1+json" : nil))
            #expect(read.config.data == (isArtifact ? "e30=" : nil))
            #expect(read.config.digest == Digest.of(made.config))
            if !isArtifact {
                let config = try JSONDecoder().decode(ImageConfig.self, from: Data(made.config))
                #expect(config.platform == Platform(os: "unknown", architecture: "unknown"))
                #expect(config.rootfs.diffIDs == [layer.digest])
            }
            let entry = made.descriptor(Digest.of([5]), size: 3)
            let index = ImageIndex(manifests: [Self.image, entry])
            #expect(AttestationStorage.entry(about: Self.image.digest, in: index) == entry)
            #expect(AttestationStorage.entry(about: entry.digest, in: index) == nil)
        }
    }

    @Test func `attestation file names are consistent and cannot escape the export`() throws {
        let drafts = [Self.draft("provenance.json"), Self.draft("sbom.spdx.json")]
        #expect(
            try StatementFiles.names(drafts, prefix: "x.", suffix: "") == ["x.provenance.json", "x.sbom.spdx.json"])
        #expect(
            try StatementFiles.names(drafts, prefix: "", suffix: "linux_amd64")
                == ["provenance.linux_amd64.json", "sbom.spdx.linux_amd64.json"])
        for (name, prefix) in [
            ("a", "../"), ("..", ""), ("", ""), (".", ""), ("a", String(repeating: "b", count: 255)),
        ] {
            #expect(throws: ExportError.self) {
                try StatementFiles.names([Self.draft(name)], prefix: prefix, suffix: "")
            }
        }
        let error = #expect(throws: ExportError.self) {
            try StatementFiles.names([drafts[0], drafts[0]], prefix: "", suffix: "")
        }
        #expect(error?.description == "duplicate attestation path name provenance.json")
    }

    @Test func `a statement of a bundle keeps its subjects and its exact predicate`() throws {
        let text = #"{"predicateType":"t", "subject":[{"name":"n","digest":{"sha1":"ab"}}], "predicate" : {"a": 1.50}}"#
        let statement = try InTotoStatement(Array(text.utf8), path: "/b/a.json")
        #expect(statement.predicateType == "t")
        #expect(statement.subjects == [.named("n", digests: ["sha1": "ab"])])
        #expect(statement.predicate == Array(#"{"a":1.50}"#.utf8))
        for wrong in ["", "[]", "{} {}", #"{"predicateType":1}"#, #"{"subject":{}}"#, #"{"predicate":tru}"#] {
            #expect(throws: ExportError.self) { try InTotoStatement(Array(wrong.utf8), path: "a") }
        }
    }

    @Test(arguments: [
        ("", "null"), (" [ 1, -0.5e+3 ,\"a b\" ] ", "[1,-0.5e+3,\"a b\"]"), ("01", nil), ("nul", nil), ("1 2", nil),
        ("[1,]", nil), ("{\"a\":}", nil), ("- 1", nil), ("1.", nil), ("\"", nil),
    ])
    func `a predicate may be any valid JSON value, and is compacted`(text: String, compact: String?) {
        let read = try? InTotoStatement.predicate(Array(text.utf8), path: "a")
        #expect(read.map { String(decoding: $0, as: UTF8.self) } == compact)
    }

    @Test func `embedded raw JSON is indented like the surrounding document`() {
        let raw = Array(#"{"a":[],"b":{},"c":[1,{"d":"x{,:\"]"}]}"#.utf8)
        let text = String(
            decoding: JSONValue.object([JSONValue.Member("p", .raw(raw))]).indented, as: UTF8.self)
        #expect(
            text == """
                {
                  "p": {
                    "a": [],
                    "b": {},
                    "c": [
                      1,
                      {
                        "d": "x{,:\\"]"
                      }
                    ]
                  }
                }
                """)
    }

    @Test func `the hashing of a subject ends when the export is stopped`() throws {
        let file = try FileDescriptor.open("/dev/null", O_RDONLY)
        #expect(throws: CancellationError.self) { try StatementFiles.digest(file, "marker") { true } }
    }
}

import ClusterModel
import ContentStore
import Foundation
import Interfaces
import OCI
import RegistryFixtures
import Testing

@testable import Exporters
@testable import ImageSource

/// Exports of images and files with attestations.
@Suite struct AttestationExportTests {
    private struct Statement: Decodable {
        struct Subject: Decodable {
            var name: String
            var digest: [String: String]
        }
        struct Predicate: Decodable {
            struct File: Decodable { var fileName: String, comment: String? }
            var files: [File]?
        }
        var predicateType: String
        var subject: [Subject]
        var predicate: Predicate?
    }

    /// Returns a one-layer result with an SBOM and an inline-only statement.
    private static func input(_ node: ImageFixture, _ attributes: [String: String]) throws -> ExportInput {
        let sbom = Array(#"{"files":[{"fileName":"/app/hello"},{"fileName":"/gone"}],"spdxVersion":"SPDX-2.3"}"#.utf8)
        func blob(_ bytes: [UInt8]) throws -> Descriptor {
            Descriptor(mediaType: "application/json", digest: try node.content.put(bytes), size: Int64(bytes.count))
        }
        var item = ExportInput.Item(platform: .host, chain: try node.addingLayer(to: .scratch))
        item.statements = [
            StatementDraft(
                name: "sbom.spdx.json", predicateType: StatementDraft.spdx, predicate: try blob(sbom), subjects: [],
                isCoreSBOM: true),
            StatementDraft(
                name: "provenance.json", predicateType: "https://example.com/p", predicate: try blob(Array("{}".utf8)),
                subjects: [], isInlineOnly: true),
        ]
        return ExportInput(items: [item], attributes: attributes)
    }

    private static func read(_ path: String, in archive: String) throws -> Data {
        Data(try DockerRegistry.output("/usr/bin/tar", ["-xOf", archive, path]).utf8)
    }

    @Test func `an OCI archive has an index with the image and its attestations`() async throws {
        try await ImageFixture.with { node in
            let image = try await node.exporter().assemble(Self.input(node, ["name": "a.b/c:1"]), kind: .oci)
            let sink = MemorySink()
            try await node.exporter().exportArchive(image, kind: .oci, to: sink)
            let archive = node.directory + "/image.tar"
            try await sink.save(to: archive)
            func blob<Value: Decodable>(_ type: Value.Type, _ digest: Digest) throws -> Value {
                let bytes = try Self.read("blobs/sha256/" + digest.hex, in: archive)
                #expect(Digest.of([UInt8](bytes)) == digest)
                return try JSONDecoder().decode(type, from: bytes)
            }
            let layout = try JSONDecoder().decode(ImageIndex.self, from: Self.read("index.json", in: archive))
            let index = try blob(ImageIndex.self, layout.manifests[0].digest)
            #expect(index.manifests.map(\.platform) == [.host, Platform(os: "unknown", architecture: "unknown")])
            let manifest = try blob(ImageManifest.self, index.manifests[0].digest)
            let attestation = try blob(ImageManifest.self, index.manifests[1].digest)
            #expect(
                index.manifests[1].annotations == [
                    "vnd.docker.reference.type": "attestation-manifest",
                    "vnd.docker.reference.digest": index.manifests[0].digest.description,
                ])
            #expect(attestation.layers.count == 2)
            let statement = try blob(Statement.self, attestation.layers[0].digest)
            #expect(attestation.layers[0].annotations == ["in-toto.io/predicate-type": statement.predicateType])
            #expect(statement.subject.map(\.digest) == [["sha256": index.manifests[0].digest.hex]])
            #expect(statement.subject.allSatisfy { $0.name.hasPrefix("pkg:docker/a.b/c@1?platform=") })
            // Each file is annotated with the layer that added it.
            #expect(
                statement.predicate?.files?.map(\.comment) == ["layerID: \(manifest.layers[0].digest)", nil])
            #expect(image.response["containerimage.config.digest"] == nil)
        }
    }

    @Test func `an inline-only statement adds an index to an archive only on request`() async throws {
        try await ImageFixture.with { node in
            var input = try Self.input(node, [:])
            input.items[0].statements.removeFirst()
            #expect(try await !node.exporter().assemble(input, kind: .oci).isIndex)
            #expect(try await node.exporter().assemble(input, kind: .image).isIndex)
            input.attributes["attestation-inline"] = "true"
            #expect(try await node.exporter().assemble(input, kind: .oci).isIndex)
            input.attributes["oci-mediatypes"] = "false"
            let error = await #expect(throws: ExportError.self) {
                try await node.exporter().assemble(input, kind: .oci)
            }
            #expect(error?.description == "cannot export attestations with \"oci-mediatypes=false\"")
        }
    }

    @Test func `a file export includes statements whose subjects are all other files`() async throws {
        try await ImageFixture.with { node in
            let exporter = FilesystemWriter(
                snapshots: node.snapshots, content: node.content, workDirectory: node.directory + "/work")
            let input = try Self.input(node, ["attestation-prefix": "x."])
            let sink = MemorySink()
            try await exporter.exportTar(input, to: sink)
            let archive = node.directory + "/tree.tar"
            try await sink.save(to: archive)
            let archived = try JSONDecoder().decode(Statement.self, from: Self.read("x.sbom.spdx.json", in: archive))
            #expect(archived.subject.map(\.name) == ["app/hello"])
            #expect(archived.subject.map(\.digest) == [["sha256": Digest.of("hello".utf8).hex]])
            try await exporter.withDirectory(input) { directory in
                let names = try FileManager.default.contentsOfDirectory(atPath: directory.path).sorted()
                #expect(names == ["app", "x.sbom.spdx.json"])
            }
            #expect(try FileManager.default.contentsOfDirectory(atPath: node.directory + "/work").isEmpty)
        }
    }
}

import ClusterModel
import ContentStore
import Foundation
import Interfaces
import OCI
import Registry
import RegistryFixtures
import Snapshots
import Testing

@testable import Exporters
@testable import ImageSource

/// `compression=estargz`, read as a lazy-pulling runtime does: from the footer to the TOC to single chunks.
@Suite struct EStargzTests {
    private struct TOC: Decodable {
        struct Entry: Decodable {
            var name: String
            var type: String
            var offset: Int?
            var chunkOffset: Int?
            var chunkSize: Int?
            var chunkDigest: Digest?
            var digest: Digest?
            var linkName: String?
        }

        var entries: [Entry]
    }

    private static let tocAnnotation = "containerd.io/snapshot/stargz/toc.digest"

    private static func input(_ chain: LayerChain, _ attributes: [String: String]) -> ExportInput {
        ExportInput(
            items: [ExportInput.Item(platform: .host, chain: chain, config: nil, baseConfig: nil)],
            attributes: attributes)
    }

    /// Returns the output of a shell pipeline for the decompressed bytes of a blob from `offset`.
    private static func read(_ path: String, from offset: Int, through command: String) throws -> String {
        try DockerRegistry.output("/bin/sh", ["-c", "tail -c +\(offset + 1) \(path) | gzip -dc | \(command)"])
    }

    @Test func `every estargz chunk can be read and verified independently`() async throws {
        try await ImageFixture.with { node in
            let large = Data(repeating: 7, count: 4 << 20) + Data("tail".utf8)
            let work = try node.snapshots.prepare(over: .scratch, chargedTo: nil)
            for (name, data) in ["empty": Data(), "large": large, "small": Data("small".utf8)] {
                try data.write(to: URL(fileURLWithPath: work.path + "/" + name))
            }
            try FileManager.default.createSymbolicLink(atPath: work.path + "/link", withDestinationPath: "small")
            let chain = LayerChain([try #require(try node.snapshots.commit(work))])
            let image = try await node.exporter().assemble(Self.input(chain, ["compression": "estargz"]), kind: .oci)
            let layer = image.parts[0].layers[0]
            let path = node.content.path(of: layer.digest)

            let footer = String(decoding: try node.content.read(layer.digest).suffix(35).prefix(22), as: UTF8.self)
            #expect(footer.hasSuffix("STARGZ"))
            let offset = try #require(Int(footer.prefix(16), radix: 16))
            let json = try Self.read(path, from: offset, through: "tar -xO stargz.index.json")
            #expect(layer.annotations?[Self.tocAnnotation] == Digest.of(json.utf8).description)
            let entries = try JSONDecoder().decode(TOC.self, from: Data(json.utf8)).entries.filter { $0.type != "dir" }
            #expect(
                entries.map { "\($0.name) \($0.type) \($0.linkName ?? "\($0.chunkOffset ?? 0)")" } == [
                    "empty reg 0", "large reg 0", "large chunk 4194304", "link symlink small", "small reg 0",
                ])
            #expect(entries[1].digest == Digest.of(large))
            for entry in [entries[1], entries[2], entries[4]] {
                let sum = try Self.read(
                    path, from: try #require(entry.offset), through: "head -c \(entry.chunkSize ?? 0) | sha256sum")
                #expect(entry.chunkDigest?.hex == String(sum.prefix(64)))
            }
            let config = try JSONDecoder().decode(
                ImageConfig.self, from: Data(try node.content.read(image.parts[0].config.digest)))
            #expect(try Self.read(path, from: 0, through: "sha256sum").hasPrefix(config.rootfs.diffIDs[0].hex))
        }
    }

    @Test func `an estargz base image unpacks to the same tree and keeps its annotations unless converted`()
        async throws
    {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        try await ImageFixture.with { node in
            let (chain, name) = (try node.addingLayer(to: .scratch), "\(registry.host)/app:1")
            _ = try await node.exporter().exportImage(
                Self.input(chain, ["compression": "estargz", "name": name, "push": "true"]))
            try await ImageFixture.with { other in
                let pulled = try await other.source.fetch(
                    try Reference(parsing: name), platform: .host, credentials: AnonymousCredentials())
                #expect(pulled.id == chain.id)
                for (attributes, isKept) in [
                    ([:], true), (["compression": "estargz", "force-compression": "true"], true),
                    (["force-compression": "true"], false),
                ] {
                    let image = try await other.exporter().assemble(Self.input(pulled, attributes), kind: .oci)
                    let layer = image.parts[0].layers[0]
                    #expect((layer.digest == pulled.layers[0].blob?.digest) == isKept)
                    #expect((layer.annotations?[Self.tocAnnotation] != nil) == isKept)
                }
            }
            await #expect(throws: ExportError.self) {
                try await node.exporter().assemble(
                    Self.input(chain, ["compression": "estargz", "oci-mediatypes": "false"]), kind: .oci)
            }
        }
    }
}

import ClusterModel
import ContentStore
import Foundation
import OCI
import RegistryFixtures
import Snapshots
import Testing

@testable import Exporters
@testable import ImageSource

/// Packing a layer that differs little from one that was packed before.
@Suite struct GzipSectionTests {
    /// Packs 200 files of 100 kB, of which the sixth has `growth` more bytes.
    private static func pack(growth: Int, level: Int = 1, at node: ImageFixture) async throws -> ImageWriter.Blob {
        let work = try node.snapshots.prepare(over: .scratch, chargedTo: nil)
        let time = [FileAttributeKey.modificationDate: Date(timeIntervalSince1970: 1_600_000_000)]
        for number in 0..<200 {
            let path = work.path + "/file\(number + 100)"
            let text = String(repeating: "\(number + 1000)\n", count: 20_000 + (number == 5 ? growth / 5 : 0))
            try Data(text.utf8).write(to: URL(fileURLWithPath: path))
            try FileManager.default.setAttributes(time, ofItemAtPath: path)
        }
        try FileManager.default.setAttributes(time, ofItemAtPath: work.path)
        let layer = try #require(try node.snapshots.commit(work))
        let packer = LayerPacker(
            loader: node.loader, compression: LayerCompression(.gzip, level: level), isForced: false,
            usesOCITypes: true)
        let blobs = try await packer.pack(LayerChain([layer]), epoch: nil, base: [])
        let blob = try #require(blobs.first)
        let path = node.content.path(of: blob.descriptor.digest)
        let sum = try DockerRegistry.output("/bin/sh", ["-c", "gzip -t \(path) && gzip -dc \(path) | sha256sum"])
        #expect(sum.hasPrefix(blob.diffID.hex))
        return blob
    }

    @Test func `the sections after a file that grew are reused, and the blob is the same as on a cold node`()
        async throws
    {
        try await ImageFixture.with { warm in
            let first = try await Self.pack(growth: 0, at: warm)
            #expect(warm.loader.index.sections.hits == 0)
            let second = try await Self.pack(growth: 5000, at: warm)
            let hits = warm.loader.index.sections.hits
            // Of 20 sections, those up to the first selected name, `file187`, have changed.
            #expect(hits == 11)
            // The index now refers to the newer blob.
            try warm.content.delete(first.descriptor.digest)
            _ = try await Self.pack(growth: 10_000, at: warm)
            #expect(warm.loader.index.sections.hits == 2 * hits)
            try await ImageFixture.with { cold in
                let fresh = try await Self.pack(growth: 5000, at: cold)
                #expect(fresh.descriptor == second.descriptor)
            }
        }
    }

    @Test(arguments: ["damaged", "truncated", "evicted", "another level"])
    func `unusable sections are compressed again`(reason: String) async throws {
        try await ImageFixture.with { node in
            let first = try await Self.pack(growth: 0, at: node).descriptor
            let file = URL(fileURLWithPath: node.content.path(of: first.digest))
            switch reason {
            case "damaged": try Data(count: Int(first.size)).write(to: file)
            case "truncated": try Data().write(to: file)
            case "evicted": try node.content.delete(first.digest)
            default: break
            }
            _ = try await Self.pack(growth: 5000, level: reason == "another level" ? 2 : 1, at: node)
            #expect(node.loader.index.sections.hits == 0)
        }
    }
}

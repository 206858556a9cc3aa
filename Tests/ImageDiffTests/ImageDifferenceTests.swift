import Archive
import Foundation
import OCI
import Testing
import Transfer

@testable import ImageDiff

/// Images in layouts, compared file by file.
@Suite struct ImageDifferenceTests {
    private struct Member {
        var name: String
        var text = ""
        var mode: UInt16 = 0o644
        var seconds: Int64 = 0
    }

    /// A temporary directory that is removed after the test.
    private final class Scratch {
        let path = NSTemporaryDirectory() + "peerbuild-images-" + UUID().uuidString

        init() throws { try FileManager.default.createDirectory(atPath: path, withIntermediateDirectories: true) }
        deinit { try? FileManager.default.removeItem(atPath: path) }
    }

    private typealias File = (name: String, mode: UInt16, seconds: Int64, bytes: [UInt8])

    private static func tar(_ members: [File]) -> [UInt8] {
        members.flatMap { member in
            var entry = TarEntry(name: Array(member.name.utf8), kind: .file)
            entry.mode = member.mode
            entry.modified = FileTime(seconds: member.seconds)
            entry.size = Int64(member.bytes.count)
            return TarWriter.header(entry) + member.bytes + TarWriter.padding(entry.size)
        } + TarWriter.endMark
    }

    private static func layer(_ members: [Member]) -> [UInt8] {
        tar(members.map { ($0.name, $0.mode, $0.seconds, Array($0.text.utf8)) })
    }

    /// Writes an archive with an image of these layers and an attestation.
    private static func archive(
        _ layers: [[Member]], environment: [String] = [], in scratch: Scratch
    ) throws -> String {
        var blobs: [[UInt8]] = []
        func add(_ bytes: [UInt8], _ type: String) -> Descriptor {
            blobs.append(bytes)
            return Descriptor(mediaType: type, digest: Digest.of(bytes), size: Int64(bytes.count))
        }
        func json(_ value: some Encodable) throws -> [UInt8] { [UInt8](try JSONEncoder().encode(value)) }
        let contents = layers.map(layer)
        var config = ImageConfig(platform: Platform(os: "linux", architecture: "riscv64"))
        config.config.env = environment
        config.rootfs = .init(diffIDs: contents.map { Digest.of($0) })
        config.history =
            [.init(createdBy: "ENV A=b", emptyLayer: true)] + contents.indices.map { .init(createdBy: "RUN \($0)") }
        var image = add(
            try json(
                ImageManifest(
                    config: add(try json(config), MediaType.ociConfig),
                    layers: contents.map { add($0, MediaType.ociLayer) })), MediaType.ociManifest)
        image.platform = config.platform
        var statement = add(Array("a statement".utf8), "application/vnd.in-toto+json")
        statement.annotations = ["in-toto.io/predicate-type": "https://slsa.dev/provenance/v1"]
        var attestation = add(
            try json(ImageManifest(config: add(Array("{}".utf8), MediaType.ociConfig), layers: [statement])),
            MediaType.ociManifest)
        attestation.annotations = ["vnd.docker.reference.digest": image.digest.description]
        let index = add(try json(ImageIndex(manifests: [attestation, image])), MediaType.ociIndex)
        var members: [File] = blobs.map { ("blobs/sha256/" + Digest.of($0).hex, UInt16(0o644), Int64(0), $0) }
        members.append(("../../outside", 0o644, 0, [1]))
        members.append(("index.json", 0o644, 0, try json(ImageIndex(manifests: [index]))))
        let path = scratch.path + "/" + UUID().uuidString + ".tar"
        try Data(tar(members)).write(to: URL(fileURLWithPath: path))
        return path
    }

    private static func image(_ path: String, in scratch: Scratch) async throws -> StoredImage {
        let directory = scratch.path + "/" + UUID().uuidString
        return try await StoredImage(in: try LayoutStore(archive: path, into: directory), platform: nil)
    }

    @Test func `differing files are listed with their step, and timestamps alone do not count`() async throws {
        let scratch = try Scratch()
        let base = [Member(name: "bin/sh", text: "shell")]
        let first = try await Self.image(
            try Self.archive(
                [
                    base, [Member(name: "./time", seconds: 1)],
                    [
                        Member(name: "a", text: "1"), Member(name: "b", mode: 0o755), Member(name: "gone"),
                        Member(name: "same", text: "x"),
                    ],
                ], environment: ["A=b"], in: scratch), in: scratch)
        let now = try await Self.image(
            try Self.archive(
                [
                    base, [Member(name: "time", seconds: 2)],
                    [
                        Member(name: "a", text: "2"), Member(name: "b"), Member(name: "new"),
                        Member(name: "same", text: "x"),
                    ],
                ], environment: ["A=c"], in: scratch), in: scratch)
        #expect(first.provenance == Array("a statement".utf8))
        let difference = try await ImageDifference(of: first, and: now)
        #expect(!difference.isReproduced && difference.settings == ["config.Env"])
        #expect(difference.layers.map(\.step) == ["RUN 1", "RUN 2"])
        #expect(difference.layers.map(\.differsBeyondTimestamps) == [false, true])
        #expect(difference.layers.first?.files == ["/time": .time])
        #expect(
            difference.layers.last?.files == [
                "/a": .changed(["contents"]), "/b": .changed(["mode"]), "/gone": .missing, "/new": .added,
            ])
        let same = try await ImageDifference(of: first, and: first)
        #expect(same.isReproduced && same.layers.isEmpty)
        // The archive wrote nothing outside its directory.
        #expect(!FileManager.default.fileExists(atPath: scratch.path + "/../outside"))
    }

    /// Reads the files of a layer archive.
    private static func files(_ archive: [UInt8], in scratch: Scratch) throws -> LayerFiles {
        let path = scratch.path + "/" + UUID().uuidString
        try Data(archive).write(to: URL(fileURLWithPath: path))
        return try LayerFiles(archive: path, expecting: Digest.of(archive))
    }

    @Test func `file names are compared byte by byte, and duplicates are rejected`() throws {
        let scratch = try Scratch()
        let names = ["caf\u{E9}", "cafe\u{301}"]
        let files = try Self.files(Self.layer(names.map { Member(name: $0) }), in: scratch)
        #expect(files.files.count == 2)
        #expect {
            _ = try Self.files(Self.layer([Member(name: "a", text: "1"), Member(name: "./a")]), in: scratch)
        } throws: {
            "\($0)".contains("it has the file /a twice")
        }
    }

    @Test func `a huge sparse file is rejected without hashing it`() throws {
        let scratch = try Scratch()
        let records = ["GNU.sparse.map=0,0", "GNU.sparse.size=\(LayerFiles.contentBytesMax + 1)"].flatMap { text in
            // The length includes its two digits, the space and the newline.
            Array("\(text.utf8.count + 4) \(text)\n".utf8)
        }
        var extended = Self.tar([("x", 0o644, 0, records)])
        extended.removeLast(TarWriter.endMark.count)
        // Set the header's type and checksum.
        extended[156] = UInt8(ascii: "x")
        extended.replaceSubrange(148..<156, with: Array("        ".utf8))
        let sum = String(extended[..<512].reduce(0) { $0 + Int($1) }, radix: 8)
        extended.replaceSubrange(
            148..<156, with: Array((String(repeating: "0", count: 6 - sum.count) + sum + "\0 ").utf8))
        #expect {
            _ = try Self.files(extended + Self.layer([Member(name: "a")]), in: scratch)
        } throws: {
            "\($0)".contains("256 GiB of content")
        }
    }

    @Test func `a missing platform, a corrupt layer and an archive without an image are errors`() async throws {
        let scratch = try Scratch()
        let path = try Self.archive([[Member(name: "a", text: "content of a")]], in: scratch)
        let store = try LayoutStore(archive: path, into: scratch.path + "/x")
        await #expect(throws: StoredImageError.self) {
            _ = try await StoredImage(in: store, platform: Platform(os: "linux", architecture: "s390x"))
        }
        let image = try await StoredImage(in: store, platform: nil)
        let layer = try #require(image.layers.first)
        let file = try await store.file(layer)
        var bytes = try Data(contentsOf: URL(fileURLWithPath: file))
        bytes[512] ^= 1
        try bytes.write(to: URL(fileURLWithPath: file))
        #expect(throws: StoredImageError.self) { _ = try LayerFiles(archive: file, expecting: layer.digest) }
        let nothing = scratch.path + "/nothing.tar"
        try Data(TarWriter.endMark).write(to: URL(fileURLWithPath: nothing))
        #expect(throws: StoredImageError.noImage(nothing)) {
            _ = try LayoutStore(archive: nothing, into: scratch.path + "/y")
        }
    }
}

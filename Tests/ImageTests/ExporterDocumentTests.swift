import ClusterModel
import ContentStore
import Foundation
import OCI
import Testing

@testable import Exporters

/// The documents of an image: config, annotations, archive headers.
@Suite struct ExporterDocumentTests {
    private static let platform = Platform(os: "linux", architecture: "amd64")

    private static func patch(_ layers: Int, base: Int = 0, epoch: String? = nil) -> ConfigPatch {
        ConfigPatch(
            platform: platform,
            times: (0..<layers).map { "2024-01-0\($0 + 1)T00:00:00Z" },
            diffIDs: (0..<layers).map { Digest.of([UInt8($0)]) }, baseLayerCount: base, epoch: epoch, inlineCache: nil)
    }

    private static func history(_ bytes: [UInt8]) throws -> [ImageConfig.History] {
        try JSONDecoder().decode(ImageConfig.self, from: Data(bytes)).history ?? []
    }

    @Test func `unknown config fields are preserved, sorted and compact, with numbers as written`() throws {
        let config =
            #"{ "os":"linux", "zz": [1, 2.50, {"b":1 ,"a":"<x>"}], "architecture" : "amd64", "config":{"Cmd":["a b"]}}"#
        let patched = try Self.patch(1).apply(to: Array(config.utf8))
        #expect(
            String(decoding: patched.bytes, as: UTF8.self)
                == #"{"architecture":"amd64","config":{"Cmd":["a b"]},"created":"2024-01-01T00:00:00Z","#
                + #""history":[{"created":"2024-01-01T00:00:00Z","comment":"buildkit.exporter.image.v0"}],"os":"linux","#
                + #""rootfs":{"type":"layers","diff_ids":["\#(Digest.of([0]))"]},"#
                + #""zz":[1,2.50,{"b":1,"a":"\u003cx\u003e"}]}"#)
    }

    @Test func `an inline cache is stored as a Base64 string`() throws {
        var patch = Self.patch(0)
        patch.inlineCache = Array("[{}]".utf8)
        let config = try patch.apply(to: nil).bytes
        #expect(String(decoding: config, as: UTF8.self).contains(#""moby.buildkit.cache.v0":"W3t9XQ==""#))
    }

    @Test func `history entries get the time of their layer, or of the next entry`() throws {
        let config =
            #"{"os":"linux","architecture":"amd64","history":[{"created_by":"ENV","empty_layer":true},{"created_by":"COPY"},{"created_by":"RUN"},{"created_by":"CMD","empty_layer":true}]}"#
        let patched = try Self.patch(2).apply(to: Array(config.utf8))
        let times = try Self.history(patched.bytes).map(\.created)
        #expect(
            times == [
                "2024-01-01T00:00:00Z", "2024-01-01T00:00:00Z", "2024-01-02T00:00:00Z", "2024-01-02T00:00:00Z",
            ])
        #expect(patched.created == "2024-01-02T00:00:00Z")
    }

    @Test func `surplus history entries are marked empty, except those of the base image`() throws {
        let config =
            #"{"os":"linux","architecture":"amd64","history":[{"created_by":"base"},{"created_by":"RUN true"},{"created_by":"COPY"}]}"#
        let history = try Self.history(Self.patch(2, base: 1).apply(to: Array(config.utf8)).bytes)
        #expect(history.map { $0.emptyLayer == true } == [false, true, false])
    }

    @Test(arguments: [(1, "2024-01-01T00:00:00Z"), (2, "2024-01-02T00:00:00Z")])
    func `a base layer gives its entry a time only if no layer follows`(layers: Int, time: String) throws {
        let config = #"{"os":"linux","architecture":"amd64","history":[{"created_by":"base"}]}"#
        let history = try Self.history(Self.patch(layers, base: 1).apply(to: Array(config.utf8)).bytes)
        #expect(history.first?.created == time)
    }

    @Test func `layers without a history entry get one`() throws {
        let history = try Self.history(
            Self.patch(3).apply(
                to: Array(#"{"os":"linux","architecture":"amd64","history":[{"created_by":"x"}]}"#.utf8)
            ).bytes)
        #expect(history.filter { $0.emptyLayer != true }.count == 3)
    }

    @Test func `an epoch preserves the timestamps of the base image`() throws {
        let base = #"{"created":"2031-01-01T00:00:00Z","created_by":"base"}"#
        let config =
            #"{"os":"linux","architecture":"amd64","created":"2032-01-01T01:00:00+02:00","history":[\#(base),{"created_by":"RUN"},"#
            + #"{"created":"2009-12-31T23:59:59.5Z","created_by":"old"}]}"#
        var patch = Self.patch(3, base: 1, epoch: "2010-01-01T00:00:00Z")
        patch.baseHistory = [ImageConfig.History(created: "2031-01-01T00:00:00Z", createdBy: "base")]
        let patched = try patch.apply(to: Array(config.utf8))
        #expect(
            try Self.history(patched.bytes).map(\.created)
                == ["2031-01-01T00:00:00Z", "2010-01-01T00:00:00Z", "2009-12-31T23:59:59.5Z"])
        #expect(patched.created == "2010-01-01T00:00:00Z")
    }

    @Test(
        arguments: [
            ("null", "invalid null image config for export"),
            (#"{"architecture":"amd64"}"#, "invalid image config for export: missing os"),
            (#"{"os":"linux"}"#, "invalid image config for export: missing architecture"),
        ])
    func `a config without a platform is rejected`(config: String, reason: String) {
        #expect { try Self.patch(0).apply(to: Array(config.utf8)) } throws: { "\($0)" == reason }
    }

    @Test func `an epoch clamps the timestamps of a config`() throws {
        let config =
            #"{"os":"linux","architecture":"amd64","history":[{"created":"2001-01-01T00:00:00Z","created_by":"a"},{"created_by":"b"}]}"#
        let patched = try Self.patch(2, epoch: "2010-01-01T00:00:00Z").apply(to: Array(config.utf8))
        #expect(try Self.history(patched.bytes).map(\.created) == ["2001-01-01T00:00:00Z", "2010-01-01T00:00:00Z"])
        #expect(patched.created == "2010-01-01T00:00:00Z")
    }

    @Test func `a result without a config gets a minimal one`() throws {
        let patched = try Self.patch(1).apply(to: nil)
        let config = try JSONDecoder().decode(ImageConfig.self, from: Data(patched.bytes))
        #expect(config.platform == Self.platform)
        #expect(config.config.workingDir == "/")
        #expect(config.rootfs.diffIDs == [Digest.of([0])])
    }

    @Test(arguments: ["", "[]", "{", #"{"a":}"#, #"{"a" 1}"#, #"{"a":1}x"#, String(repeating: "[", count: 10_000)])
    func `a config that is not a JSON object is rejected`(text: String) {
        #expect(throws: ExportError.self) { try Self.patch(0).apply(to: Array(text.utf8)) }
    }

    @Test func `the platforms of a result keep their order and OS version`() throws {
        func platforms(_ text: String) throws -> ResultPlatforms {
            try ResultPlatforms(["refs.platforms": Array(text.utf8)])
        }
        let listed = try platforms(
            #"{"Platforms":[{"ID":"windows/amd64","Platform":{"os":"windows","architecture":"amd64","os.version":"10.0"}},"#
                + #"{"ID":"x","Platform":{"os":"linux","architecture":"arm64","variant":"v8"}}]}"#)
        #expect(listed.entries.map(\.id) == ["windows/amd64", "x"])
        #expect(listed.entries.map(\.platform.osVersion) == ["10.0", nil])
        #expect(listed.mismatch(requested: "linux/arm64,windows/amd64", isMultiPlatform: true) == nil)
        #expect(listed.mismatch(requested: "linux/arm64", isMultiPlatform: true)?.contains("do not match") == true)
        for (text, reason) in [
            ("null", "invalid empty platforms index for exporter"),
            (#"{"Platforms":[{}]}"#, "invalid empty platform key for exporter"),
            (#"{"Platforms":[{"ID":"a"}]}"#, "invalid platform value"),
            (#"{"Platforms":[{"ID":".."}]}"#, "invalid platform key"),
        ] {
            #expect { try platforms(text) } throws: { "\($0)".hasPrefix(reason) }
        }
        let config = Array(#"{"os":"linux"}"#.utf8)
        #expect(throws: ExportError.self) { try ResultPlatforms(["containerimage.config": config]) }
        #expect(try ResultPlatforms([:]).mismatch(requested: nil, isMultiPlatform: false) == nil)
    }

    @Test func `annotations reach their target, and platform-specific ones take precedence`() throws {
        let input = ExportInput(
            items: [], metadata: ["annotation.org.x": Array("frontend".utf8), "annotation.keep": Array("1".utf8)],
            attributes: [
                "annotation.org.x": "client", "annotation-manifest[linux/amd64].org.x": "amd64",
                "annotation-index.i": "2",
                "annotation-index-descriptor.d": "3",
            ])
        let annotations = try ImageAnnotations(input)
        let arm = try #require(Platform("linux/arm64"))
        #expect(annotations.annotations(.manifest, for: arm) == ["org.x": "client", "keep": "1"])
        #expect(annotations.annotations(.manifest, for: Self.platform) == ["org.x": "amd64", "keep": "1"])
        #expect(annotations.annotations(.index) == ["i": "2"])
        #expect(annotations.annotations(.indexDescriptor) == ["d": "3"])
        #expect(throws: ExportError.self) {
            try ImageAnnotations(ExportInput(items: [], attributes: ["annotation-nowhere.x": "1"]))
        }
    }

    @Test(arguments: ["gzip", "zstd", "uncompressed"])
    func `compression is lossless and deterministic`(name: String) throws {
        let compression = try LayerCompression(attributes: ["compression": name])
        let input = (0..<700_000).map { UInt8(truncatingIfNeeded: $0 &* $0 >> 5) }
        func pack(pieces: Int) throws -> [UInt8] {
            var out: [UInt8] = []
            var compressor = try StreamCompressor(compression)
            for start in stride(from: 0, to: input.count, by: pieces) {
                try input[start..<min(start + pieces, input.count)].withUnsafeBytes { piece in
                    try compressor.write(piece) { out += $0 }
                }
            }
            try compressor.finish { out += $0 }
            return out
        }
        let packed = try pack(pieces: 65_536)
        #expect(try pack(pieces: 65_536) == packed)
        let file = FileManager.default.temporaryDirectory.path + "/peerbuild-pack-" + UUID().uuidString
        defer { try? FileManager.default.removeItem(atPath: file) }
        try Data(packed).write(to: URL(fileURLWithPath: file))
        let tool = ["gzip": ["gzip", "-dc"], "zstd": ["zstd", "-dc"], "uncompressed": ["cat"]][name] ?? []
        let process = Process()
        process.executableURL = URL(fileURLWithPath: "/usr/bin/env")
        process.arguments = tool + [file]
        let pipe = Foundation.Pipe()
        process.standardOutput = pipe
        try process.run()
        let unpacked = pipe.fileHandleForReading.readDataToEndOfFile()
        process.waitUntilExit()
        #expect([UInt8](unpacked) == input)
    }

    /// Python's `zlib.decompress` with a gzip wrapper reads only one member, and verifies its checksum and length.
    @Test(arguments: [0, 1, 6, 9], [0, 1 << 20, 9 << 20 + 1])
    func `sections compressed in parallel form one gzip member, however the input is split`(
        level: Int, count: Int
    ) throws {
        // Real code and text make sections end at arbitrary bit positions.
        let program = try FileHandle(forReadingFrom: URL(fileURLWithPath: "/proc/self/exe"))
        defer { try? program.close() }
        let input = [UInt8](try program.read(upToCount: level == 9 ? min(count, 2 << 20) : count) ?? Data())
        func pack(pieces: Int) throws -> [UInt8] {
            var out: [UInt8] = []
            var compressor = try StreamCompressor(LayerCompression(.gzip, level: level))
            for start in stride(from: 0, to: input.count, by: pieces) {
                try input[start..<min(start + pieces, input.count)].withUnsafeBytes { piece in
                    try compressor.write(piece) { out += $0 }
                }
            }
            try compressor.finish { out += $0 }
            return out
        }
        let packed = try pack(pieces: 70_001)
        #expect(Digest.of(try pack(pieces: 3 << 20)) == Digest.of(packed))
        let file = FileManager.default.temporaryDirectory.path + "/peerbuild-pack-" + UUID().uuidString
        defer { try? FileManager.default.removeItem(atPath: file) }
        try Data(packed).write(to: URL(fileURLWithPath: file))
        let check =
            "import sys, zlib, hashlib; plain = zlib.decompress(open(sys.argv[1], 'rb').read(), 31); "
            + "sys.exit(hashlib.sha256(plain).hexdigest() != sys.argv[2])"
        let process = try Process.run(
            URL(fileURLWithPath: "/usr/bin/env"), arguments: ["python3", "-c", check, file, Digest.of(input).hex])
        process.waitUntilExit()
        #expect(process.terminationStatus == 0)
    }

    @Test(arguments: ["weights", "one symbol", "geometric", "odd length", "empty"])
    func `zlib decodes a block of literals`(kind: String) throws {
        var random = SplitMix64(seed: 1)
        let input: [UInt8] =
            switch kind {
            case "weights": Self.weights(count: 1 << 16)
            case "one symbol": [UInt8](repeating: 7, count: 5_000)
            case "geometric": (0..<1 << 18).map { _ in UInt8(random.next().trailingZeroBitCount) } + Array(0...255)
            case "odd length": [1, 2, 3, 4, 5, 6, 7]
            default: []
            }
        let file = FileManager.default.temporaryDirectory.path + "/peerbuild-pack-" + UUID().uuidString
        defer { try? FileManager.default.removeItem(atPath: file) }
        // The rest of the stored block, and an empty final one.
        try Data(HuffmanBlock(input).encoded() + [0, 0, 0xff, 0xff, 3, 0]).write(to: URL(fileURLWithPath: file))
        let check =
            "import sys, zlib, hashlib; plain = zlib.decompress(open(sys.argv[1], 'rb').read(), -15); "
            + "sys.exit(hashlib.sha256(plain).hexdigest() != sys.argv[2])"
        let process = try Process.run(
            URL(fileURLWithPath: "/usr/bin/env"), arguments: ["python3", "-c", check, file, Digest.of(input).hex])
        process.waitUntilExit()
        #expect(process.terminationStatus == 0)
    }

    @Test func `the search for matches is skipped only where it gains nothing`() throws {
        let weights = Self.weights(count: GzipWriter.sectionBytes / 4)
        let fast = try #require(try DeflateSection.withoutMatches(weights, level: 4))
        #expect(try fast.count * 100 < DeflateSection.make(weights, level: 4, isLast: false).count * 101)
        #expect(try DeflateSection.withoutMatches(weights, level: 6) == nil)
        let repeated = Array(repeatElement(weights.prefix(8 << 10), count: 128).joined())
        // The sample does not reach these zeros.
        let padded = [UInt8](repeating: 0, count: 64 << 10) + weights.dropFirst(64 << 10)
        for plain in [repeated, padded] { #expect(try DeflateSection.withoutMatches(plain, level: 4) == nil) }
    }

    private static func weights(count: Int) -> [UInt8] {
        var random = SplitMix64(seed: 2)
        return (0..<count).map { _ in Float.random(in: -1...1, using: &random) * 0.3 }.withUnsafeBytes { Array($0) }
    }

    /// BuildKit v0.32 passes these to `compress/gzip` and to klauspost's `EncoderLevelFromZstd`.
    @Test(arguments: [("gzip", -1, 4), ("estargz", -2, 1), ("zstd", 99, 19), ("zstd", -5, 1), ("uncompressed", 99, 0)])
    func `the levels that BuildKit tolerates are accepted`(name: String, given: Int, level: Int) throws {
        #expect(
            try LayerCompression(attributes: ["compression": name, "compression-level": "\(given)"]).level == level)
    }

    /// BuildKit v0.32, `exporter/containerimage/exptypes/annotations.go`.
    @Test(arguments: ["annotation.a b", "annotation.", "annotation-Index.a", "annotation[].a", "annotations.a"])
    func `a malformed annotation is ignored with a warning`(name: String) throws {
        let annotations = try ImageAnnotations(ExportInput(items: [], attributes: [name: "1"]))
        #expect(annotations.annotations(.manifest).isEmpty)
        #expect(ContainerImageExporter().warnings(for: [name: "1"]).count == 1)
    }

    @Test(arguments: [("compression", "nydus"), ("compression-level", "99"), ("compression-level", "x")])
    func `an unknown compression or an invalid level is rejected`(name: String, value: String) {
        #expect(throws: ExportError.self) { try LayerCompression(attributes: [name: value]) }
    }
}

import GoFormats
import OCI
import Testing

@Suite struct DistributionTests {
    private static let digest = Digest.of([1])

    private func failure(_ path: String, _ query: [String: String] = [:]) -> String? {
        do { _ = try DistributionRequest(path: path, query: query) } catch {
            return "\(error.status) \(error.code.rawValue)"
        }
        return nil
    }

    @Test func `a name may contain the words of the endpoints`() throws {
        let cases: [String: DistributionRequest] = [
            "/v2/": .base,
            "/v2/a/blobs/manifests/list": .taggedManifest(repository: "a/blobs", tag: "list"),
            "/v2/tags/list/blobs/\(Self.digest)": .blob(repository: "tags/list", Self.digest),
            "/v2/a/manifests/sha512:" + String(repeating: "0", count: 128): .manifest(repository: "a", nil),
            "/v2/manifests/tags/list": .tags(repository: "manifests", .init()),
        ]
        for (path, expected) in cases { #expect(try DistributionRequest(path: path, query: [:]) == expected) }
    }

    @Test func `malformed requests get the status and code of the specification`() {
        for name in ["A", "a//b", "../a", "a-", "a b", String(repeating: "a", count: 256)] {
            #expect(failure("/v2/\(name)/tags/list") == "400 NAME_INVALID")
        }
        for endpoint in ["manifests", "blobs", "referrers"] {
            #expect(failure("/v2/a/\(endpoint)/sha256:12") == "400 DIGEST_INVALID")
        }
        for path in ["/v2/_catalog", "/v2/a/tags/all", "/v2/a/blobs/uploads/1"] {
            #expect(failure(path) == "404 UNSUPPORTED")
        }
        #expect(failure("/v2/a/tags/list", ["n": "-1"]) == "400 UNSUPPORTED")
    }

    @Test func `ranges follow RFC 9110`() throws {
        let valid: [String: Range<Int64>] = [
            "0-0": 0..<1, "2-": 2..<10, "-3": 7..<10, "-30": 0..<10, "9-99999999999999999999": 9..<10,
        ]
        for (text, range) in valid { #expect(try ByteRange.parse("bytes=" + text, size: 10) == range) }
        for text in ["bytes=0-1,4-5", "lines=1-2"] { #expect(try ByteRange.parse(text, size: 10) == nil) }
        for text in ["10-", "5-4", "-0", "-", "", "a-b", "+1-2", "1-2-3"] {
            #expect(throws: DistributionError.self) { try ByteRange.parse("bytes=" + text, size: 10) }
        }
    }

    @Test func `a referrer without a type has that of its config, and an index has none`() {
        let blob = Descriptor(mediaType: MediaType.ociManifest, digest: Self.digest, size: 1)
        func entry(_ members: String) -> JSONValue? {
            Referrer(blob, content: Array(#"{\#(members),"subject":{"digest":"\#(Self.digest)"}}"#.utf8))?.json
        }
        #expect(entry(#""artifactType":"a","config":{"mediaType":"c"}"#)?["artifactType"]?.string == "a")
        #expect(entry(#""artifactType":"","config":{"mediaType":"c"}"#)?["artifactType"]?.string == "c")
        #expect(entry(#""manifests":[]"#)?.members.map(\.name) == ["mediaType", "digest", "size"])
    }
}

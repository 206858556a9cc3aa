import ContentStore
import Interfaces
import OCI
import RemoteCache
import Testing

/// The attributes of `--cache-to` and `--cache-from`.
@Suite struct CacheTargetTests {
    private static let bucket = [
        "bucket": "b", "region": "r", "access_key_id": "i", "secret_access_key": "s",
    ]

    private func exporting(_ type: String, _ attributes: [String: String]) throws -> CacheTarget {
        try CacheTarget(exporting: CacheOption(type: type, attributes: attributes))
    }

    private func importing(_ type: String, _ attributes: [String: String]) throws -> CacheTarget {
        try CacheTarget(importing: CacheOption(type: type, attributes: attributes))
    }

    private func address(_ options: S3Options) -> String {
        options.origin.scheme + options.origin.host + options.origin.path
    }

    @Test func `an export uses BuildKit's defaults`() throws {
        let target = try exporting("registry", ["ref": "example.com/cache"])
        let reference = try Reference(parsing: "example.com/cache:latest")
        #expect(target.backend == .registry(reference, isInsecure: false))
        #expect(target.mode == .min && !target.ignoresErrors && !target.isCompressionForced)
        #expect(target.layout.usesOCITypes && target.layout.isImageManifest)
        #expect(target.compression == LayerCompression(.gzip))
        #expect(target.warnings.isEmpty)
    }

    @Test func `all export attributes are parsed`() throws {
        let target = try exporting(
            "local",
            [
                "dest": "/cache", "mode": "max", "ignore-error": "true", "compression": "zstd",
                "compression-level": "9",
                "force-compression": "1", "oci-mediatypes": "false",
            ])
        #expect(target.backend == .directory("/cache", manifest: nil))
        #expect(target.mode == .max && target.ignoresErrors && target.isCompressionForced)
        #expect(!target.layout.usesOCITypes && !target.layout.isImageManifest)
        #expect(target.compression == LayerCompression(.zstd, level: 9))
    }

    @Test func `unknown attributes are reported`() throws {
        let target = try exporting("registry", ["ref": "example.com/cache", "mod": "max"])
        #expect(target.warnings == ["attribute mod of a cache of type registry is unknown and has no effect"])
    }

    @Test func `S3 attributes set the names, prefixes and endpoint`() throws {
        let more = [
            "name": "one;two", "prefix": "p/", "endpoint_url": "http://localhost:9000/", "touch_refresh": "1h30m",
        ]
        guard case .bucket(var options) = try exporting("s3", Self.bucket.merging(more) { $1 }).backend else {
            Issue.record("no bucket")
            return
        }
        #expect(options.names == ["one", "two"])
        #expect(options.manifestsPrefix == "p/manifests/" && options.blobsPrefix == "p/blobs/")
        #expect(options.refresh == .seconds(5400))
        options.bucket = "bkt"
        #expect(address(options) == "http://bkt.localhost:9000")
        options.usesPathStyle = true
        #expect(address(options) == "http://localhost:9000/bkt")
        options.endpoint = nil
        #expect(address(options) == "https://bkt.s3.r.amazonaws.com")
        options.bucket = "with.dots"
        #expect(address(options) == "https://s3.r.amazonaws.com/with.dots")
    }

    @Test(
        arguments: [
            ("registry", [:], "missing ref"),
            ("local", [:], "local cache exporter requires dest"),
            ("local", ["dest": "é"], "contains value with non-printable ASCII characters"),
            ("gha", [:], "token not set for github actions cache"),
            ("gha", ["token": "t"], "url not set for github actions cache"),
            ("gha", ["token": "t", "url": "https://old.example/"], "url_v2"),
            ("s3", [:], "bucket ($AWS_BUCKET) not set for s3 cache"),
            ("s3", ["bucket": "b"], "region ($AWS_REGION) not set for s3 cache"),
            ("azblob", [:], "azblob are not supported"),
            ("ftp", [:], "unknown cache exporter: \"ftp\""),
            (
                "registry", ["ref": "a/b", "oci-mediatypes": "false", "image-manifest": "true"],
                "OCI mediatypes are required"
            ),
            ("registry", ["ref": "a/b", "compression": "lzma"], "use uncompressed, gzip, estargz or zstd"),
        ] as [(String, [String: String], String)])
    func `an invalid export is rejected with a helpful message`(
        _ type: String, _ attributes: [String: String], _ message: String
    ) {
        let error = #expect(throws: (any Error).self) { try exporting(type, attributes) }
        #expect("\(error.map { "\($0)" } ?? "")".contains(message))
    }

    /// BuildKit v0.32 does the same without a message: `control/control.go`, `cache/remotecache/s3`.
    @Test(arguments: ["mode", "ignore-error", "use_path_style", "touch_refresh"])
    func `an invalid value that BuildKit ignores is ignored with a warning`(name: String) throws {
        var target = try exporting("s3", Self.bucket.merging([name: "MAX"]) { $1 })
        #expect(target.warnings.map { $0.contains(name + "=MAX") } == [true])
        target.warnings = []
        #expect(target == (try exporting("s3", Self.bucket)))
    }

    @Test func `import attributes select the backend`() throws {
        let digest = Digest.of([1])
        let target = try importing("local", ["src": "/cache", "digest": digest.description])
        #expect(target.backend == .directory("/cache", manifest: digest))
        #expect(throws: CacheOptionError.self) { try importing("local", ["src": "/cache"]) }
        #expect(throws: CacheOptionError.self) { try importing("inline", [:]) }
    }
}

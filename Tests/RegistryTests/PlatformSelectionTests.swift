import OCI
import Testing

@Suite struct PlatformSelectionTests {
    private static func index(_ platforms: [String?]) -> ImageIndex {
        ImageIndex(
            manifests: platforms.enumerated().map { number, platform in
                var descriptor = Descriptor(
                    mediaType: MediaType.ociManifest, digest: Digest.of([UInt8(number)]), size: 1)
                descriptor.platform = platform.flatMap { Platform($0) }
                return descriptor
            })
    }

    @Test(arguments: [
        ("linux/amd64", ["linux/arm64", "linux/amd64"], 1),
        ("linux/amd64", ["linux/386", "windows/amd64"], 0),
        ("linux/amd64/v3", ["linux/amd64", "linux/amd64/v2", "linux/amd64/v4"], 1),
        ("linux/amd64", ["linux/amd64/v2", "linux/amd64"], 1),
        ("linux/arm64", ["linux/arm/v7", "linux/arm64/v8"], 1),
        ("linux/arm64", ["linux/arm/v6", "linux/arm/v7"], 1),
        ("linux/arm/v7", ["linux/arm/v5", "linux/arm/v6", "linux/arm64"], 1),
        ("windows(1.1.0)/amd64", ["windows(1.2.3)/amd64", "windows(1.1.0)/amd64"], 1),
        ("windows(10.0.17763)/amd64", ["windows(10.0.20348.5)/amd64", "windows(10.0.17763.1)/amd64"], 1),
        ("windows(10.0.26100)/amd64", ["windows(10.0.17763.1)/amd64", "windows(10.0.20348.5)/amd64"], 1),
        ("windows/amd64", ["windows(10.0.17763.1)/amd64", "windows(10.0.20348.5)/amd64"], 0),
        ("windows(10.0.17763)/amd64", ["windows(+win32k)/amd64"], 0),
        ("linux(+gpu)/amd64", ["linux/amd64", "linux(+gpu)/amd64"], 1),
        ("linux/amd64", ["linux(+gpu)/amd64", "linux(6.1)/amd64"], 1),
    ])
    func `the best runnable variant is chosen`(wanted: String, offered: [String], expected: Int) throws {
        let platform = try #require(Platform(wanted))
        #expect(Self.index(offered).manifest(for: platform)?.digest == Digest.of([UInt8(expected)]))
    }

    @Test(arguments: [
        ("linux/amd64", ["linux/arm64", "linux/amd64/v2"]), ("linux/arm/v6", ["linux/arm/v7"]),
        ("linux/riscv64", ["linux/amd64"]), ("linux/amd64", ["linux(+gpu)/amd64"]),
        ("windows(10.0.17763)/amd64", ["windows(10.0.20348.5)/amd64"]),
        ("windows(10.0.26200)/amd64", ["windows(10.0.20348.5)/amd64"]),
    ])
    func `a platform that cannot run is not chosen`(wanted: String, offered: [String]) throws {
        let platform = try #require(Platform(wanted))
        #expect(Self.index(offered).manifest(for: platform) == nil)
    }

    @Test func `a platform with the description of another chooses nothing`() throws {
        var versioned = Platform(os: "linux", architecture: "amd64")
        versioned.osVersion = "+gpu"
        let imitations = [
            Platform(os: "linux", architecture: "amd64/v2"), Platform(os: "linux/amd64", architecture: "v2"),
            Platform(os: "linux(+gpu)", architecture: "amd64"), versioned,
        ]
        let index = Self.index([nil])
        for imitation in imitations {
            let genuine = try #require(Platform(imitation.description))
            #expect(genuine != imitation && genuine.description == imitation.description)
            #expect(index.manifest(for: genuine) != nil)
            #expect(index.manifest(for: imitation) == nil)
        }
    }

    @Test func `a manifest without a platform is the last choice, and an attestation is never chosen`() throws {
        let platform = try #require(Platform("linux/amd64"))
        #expect(Self.index([nil, "linux/amd64"]).manifest(for: platform)?.digest == Digest.of([1]))
        var index = Self.index([nil])
        #expect(index.manifest(for: platform) != nil)
        index.manifests[0].annotations = ["vnd.docker.reference.type": "attestation-manifest"]
        #expect(index.manifest(for: platform) == nil)
    }
}

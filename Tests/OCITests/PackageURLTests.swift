import OCI
import Testing

/// Tests the package URLs that name images in provenance and in-toto statements.
@Suite struct PackageURLTests {
    @Test(arguments: [
        ("localhost:5000/a/b:1", "linux/arm64", "pkg:docker/localhost%3A5000/a/b@1?platform=linux%2Farm64"),
        ("alpine", "linux/amd64", "pkg:docker/alpine@latest?platform=linux%2Famd64"),
        ("docker.io/grafana/k6:v1_x", "linux/arm/v7", "pkg:docker/grafana/k6@v1_x?platform=linux%2Farm%2Fv7"),
    ])
    func `an image is named by a package URL`(name: String, platform: String, url: String) throws {
        let named = PackageURL(of: try Reference(parsing: name), platform: Platform(platform))
        #expect(named.description == url)
    }

    @Test func `an image without a tag is named by its digest`() throws {
        let digest = Digest.of([3])
        let url = PackageURL(
            of: try Reference(parsing: "a.b/c@\(digest)"), platform: Platform(os: "linux", architecture: "amd64"))
        #expect(url.description == "pkg:docker/a.b/c?digest=\(digest)&platform=linux%2Famd64")
    }

    @Test func `the package URLs of OCI layout images and single blobs state their kind`() throws {
        let digest = Digest.of([3])
        let base = try Reference(parsing: "base@\(digest)")
        #expect(PackageURL(of: base, isLayout: true).description == "pkg:oci/base?digest=\(digest)")
        #expect(PackageURL(of: base, file: .blob).description == "pkg:docker/base?digest=\(digest)&ref_type=blob")
        #expect(
            PackageURL(of: Reference(host: "docker.io", repository: "library/a")).description == "pkg:docker/a@latest")
    }

    @Test func `a repository URL keeps its own parameters`() throws {
        let url = PackageURL(of: try Reference(parsing: "a.b/c"), file: .bundle(of: "https://a@h/x.git?a=1&b#main"))
        #expect(
            url.description
                == "pkg:docker/a.b/c@latest?ref_type=bundle&vcs_url=https:%2F%2Fa%40h%2Fx.git%3Fa%3D1%26b%23main")
        #expect(PackageURL.image(named: url.description) == nil)
    }

    @Test(arguments: ["localhost:5000/a/b:1", "alpine:3.20", "a.b/c:1@\(Digest.of([3]))", "a.b/c@\(Digest.of([3]))"])
    func `an image reference is recovered from its package URL`(name: String) throws {
        let image = try Reference(parsing: name)
        let url = PackageURL(of: image, platform: Platform(os: "linux", architecture: "amd64"))
        #expect(PackageURL.image(named: url.description) == image)
    }

    @Test(arguments: [
        "pkg:oci/x@1", "pkg:docker/", "pkg:docker/%zz%", "pkg:docker/x@1?ref_type=blob", "https://x/y", "",
    ])
    func `a package URL that names no registry image has no reference`(url: String) {
        #expect(PackageURL.image(named: url) == nil)
    }
}

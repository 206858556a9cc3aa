import OCI
import Testing

@Suite struct ReferenceTests {
    @Test(arguments: [
        ("alpine", "docker.io/library/alpine:latest"), ("alpine:3.19", "docker.io/library/alpine:3.19"),
        ("user/app", "docker.io/user/app:latest"), ("ghcr.io/a/b:1", "ghcr.io/a/b:1"),
        ("localhost/x", "localhost/x:latest"), ("127.0.0.1:5000/x:y", "127.0.0.1:5000/x:y"),
        ("index.docker.io/library/x", "docker.io/library/x:latest"),
        ("docker.io/busybox", "docker.io/library/busybox:latest"),
        ("docker.io/busybox:1", "docker.io/library/busybox:1"),
        ("index.docker.io/busybox", "docker.io/library/busybox:latest"), ("docker.io/a/b", "docker.io/a/b:latest"),
        ("registry-1.docker.io/busybox", "registry-1.docker.io/library/busybox:latest"),
        ("ghcr.io/busybox", "ghcr.io/busybox:latest"),
        ("localhost:5000", "docker.io/library/localhost:5000"),
    ])
    func `familiar names are normalized`(text: String, full: String) throws {
        #expect(try Reference(parsing: text).description == full)
    }

    @Test func `a reference with a digest gets no default tag`() throws {
        let digest = Digest.of([1, 2, 3])
        let reference = try Reference(parsing: "alpine@\(digest)")
        #expect(reference.tag == nil)
        #expect(reference.digest == digest)
        #expect(reference.familiar == "alpine@\(digest)")
        #expect(try Reference(parsing: "alpine:1@\(digest)").tag == "1")
        #expect(try Reference(parsing: "docker.io/alpine@\(digest)") == reference)
    }

    @Test(arguments: [
        "", "Alpine", "a//b", "x:", "x:-a", "x@sha256:12", "-x", "a b", "host.io/", "a.io@b.io/x", "a.io?/x",
    ])
    func `the error for an invalid reference includes the input`(text: String) {
        #expect { try Reference(parsing: text) } throws: { "\($0)".contains("invalid reference format: \"\(text)\"") }
    }

    @Test func `names are limited to 255 bytes`() throws {
        let longest = String(repeating: "a", count: 255)
        #expect(throws: Never.self) { try Reference(parsing: "x.io/" + longest) }
        #expect(throws: ReferenceError.self) { try Reference(parsing: "x.io/" + longest + "a") }
    }
}

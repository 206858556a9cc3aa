internal import GoFormats
import LLB
import OCI
import SwiftProtobuf
import Testing

@testable import Provenance

/// Tests how sources are identified in provenance.
@Suite struct ProvenanceSourcesTests {
    private let digest = Digest.of([1])
    private let amd64 = Platform(os: "linux", architecture: "amd64")
    private let arm64 = Platform(os: "linux", architecture: "arm64")

    private func image(
        _ name: String, _ platform: Platform? = nil, isLocal: Bool = false
    ) throws -> ProvenanceSources.Image {
        ProvenanceSources.Image(
            reference: try Reference(parsing: name), platform: platform, digest: digest, isLocal: isLocal)
    }

    @Test func `images are package URLs with platform and digest`() throws {
        var sources = ProvenanceSources()
        sources.add(try image("busybox", amd64))
        sources.add(try image("busybox", amd64))
        sources.add(try image("localhost:5000/team/tool:1.2", arm64))
        sources.add(try image("base@\(digest)", amd64, isLocal: true))
        #expect(
            sources.materials.map(\.uri) == [
                "pkg:oci/base?digest=\(digest)&platform=linux%2Famd64",
                "pkg:docker/busybox@latest?platform=linux%2Famd64",
                "pkg:docker/localhost%3A5000/team/tool@1.2?platform=linux%2Farm64",
            ])
        #expect(sources.materials.allSatisfy { $0.digest == ["sha256": digest.hex] })
    }

    @Test func `an image resolved by tag and then pulled by digest is listed once, by tag`() throws {
        var sources = ProvenanceSources()
        sources.add(try image("busybox:latest@\(digest)", amd64))
        sources.add(try image("busybox", amd64))
        sources.add(try image("alpine@\(digest)", amd64))
        sources.removePinnedDuplicates()
        #expect(
            sources.images.map(\.reference.description) == [
                "docker.io/library/busybox:latest", "docker.io/library/alpine@\(digest)",
            ])
    }

    @Test func `each platform lists only its own variant of a shared base image`() throws {
        var sources = ProvenanceSources()
        for platform in [amd64, arm64] { sources.add(try image("busybox", platform)) }
        sources.add(try image("tool", amd64))
        sources.keepImages(for: arm64, of: [amd64, arm64])
        #expect(sources.images.map(\.platform) == [arm64, amd64])
        #expect(sources.images.map(\.reference.repository) == ["library/busybox", "library/tool"])
    }

    @Test(arguments: [("docker-image", "docker"), ("oci-layout", "oci")])
    func `a Git bundle is listed next to the repository that it replaces`(scheme: String, type: String) throws {
        let commit = String(repeating: "a", count: 40)
        var builder = DefinitionBuilder()
        let source = builder.add(
            .source(
                .with {
                    $0.identifier = "git://host/x.git#main"
                    $0.attrs = [
                        "git.fullurl": "https://me:secret@host/x.git?a=1&b",
                        "git.bundle": "\(scheme)+blob://localhost:5000/team/bundle@\(digest)",
                    ]
                }))
        let graph = try DefinitionGraph(try builder.definition(of: source))
        var facts = ProvenanceCapture()
        facts.add(graph, pins: Dictionary(uniqueKeysWithValues: graph.vertices.map { ($0.digest, .commit(commit)) }))
        #expect(facts.hasCompleteMaterials)
        let address = "https://xxxxx:xxxxx@host/x.git?a=1&b#main"
        #expect(
            facts.sources.materials == [
                Material(uri: address, digest: ["sha1": commit]),
                Material(
                    uri: "pkg:\(type)/localhost%3A5000/team/bundle@latest?ref_type=bundle"
                        + "&vcs_url=https:%2F%2Fxxxxx:xxxxx%40host%2Fx.git%3Fa%3D1%26b%23main",
                    digest: ["sha256": digest.hex]),
            ])
    }

    @Test func `repositories record their commit, files their digest, and URLs never a password`() {
        var sources = ProvenanceSources()
        sources.addRepository("https://me:secret@host/x.git#main", commit: String(repeating: "a", count: 40))
        sources.addFile("https://token@host/file", digest: digest)
        #expect(
            sources.materials == [
                Material(
                    uri: "https://xxxxx:xxxxx@host/x.git#main", digest: ["sha1": String(repeating: "a", count: 40)]),
                Material(uri: "https://xxxxx@host/file", digest: ["sha256": digest.hex]),
            ])
        #expect(URLCredentials.masked(url: "docker-image://host/x@sha256:1") == "docker-image://host/x@sha256:1")
        let pinned = "docker-image://alpine:3.20@sha256:1"
        #expect(URLCredentials.masked(url: pinned) == pinned)
        #expect(URLCredentials.masked(url: "input:base") == "input:base")
    }
}

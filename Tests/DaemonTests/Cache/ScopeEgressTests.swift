import Authorization
import ClusterModel
import Foundation
import HTTP
import Interfaces
import LLB
import OCI
import Registry
import RegistryFixtures
import SwiftProtobuf
import Testing

@testable import ClusterCache
@testable import Coordinator
@testable import Daemon
@testable import Execution
@testable import ImageSource
@testable import NodeFixtures

/// The requests that nodes send for a build follow the egress rules of its scope.
@Suite(.serialized, .timeLimit(.minutes(3))) struct ScopeEgressTests {
    /// Runs a build of one source, or else of an empty directory, and returns its error.
    @discardableResult
    private static func build(
        _ source: String? = nil, in scope: String, _ cluster: TestCluster,
        _ change: (inout BuildRequest) -> Void = { _ in }
    ) async throws -> String {
        var request = BuildRequest(reference: UUID().uuidString, session: cluster.session(UUID().uuidString))
        request.identity.scope = try #require(CacheScope(scope))
        change(&request)
        var graph = TestGraph()
        let name = request.reference
        func mkdir(_ path: String, on inputs: [Pb_Input]) -> Pb_Input {
            let action = Pb_FileAction.with {
                ($0.input, $0.secondaryInput, $0.mkdir.path) = (inputs.isEmpty ? -1 : 0, -1, path)
            }
            return graph.add(.with { ($0.inputs, $0.file.actions) = (inputs, [action]) })
        }
        let input =
            source.map { source in graph.add(.with { $0.source.identifier = source }) } ?? mkdir("/base", on: [])
        let output = mkdir("/" + name, on: [input])
        let handle = try await cluster.nodes[0].builds.beginBuild(request)
        do {
            let reference = try await handle.load(try graph.definition(for: output))
            try await handle.evaluate(reference)
            _ = try await handle.run(exporting: BuildResult(references: .single(reference)))
            return ""
        } catch {
            await handle.abandon(reason: "test")
            return "\(error)"
        }
    }

    private static func set(_ text: String, in node: inout NodeConfiguration, _ rules: EgressRules) {
        if let pattern = ScopePattern(text) { node.scopes.tables[pattern, default: ScopePolicy()].egress = rules }
    }

    @Test func `no source, push or remote cache reaches loopback when untrusted, or a host outside the lists`()
        async throws
    {
        let server = try await LoopbackHTTPServer.start { _ in .init(404) }
        let host = server.host
        func change(_ node: inout NodeConfiguration) {
            Self.set("listed", in: &node, EgressRules(allow: ["other.test"]))
            node.registries["127.0.0.1:1"] = RegistryHostConfiguration(mirrors: [host])
        }
        let claims = #"{"ac":"[{\"Scope\":\"main\",\"Permission\":3}]","nbf":1,"exp":99999999999}"#
        let token = "e30." + Data(claims.utf8).base64EncodedString().replacing("=", with: "") + ".e30"
        let keys = ["access_key_id": "a", "secret_access_key": "b", "use_path_style": "true"]
        let caches = [
            CacheOption(type: "registry", attributes: ["ref": host + "/cache:1"]),
            CacheOption(type: "gha", attributes: ["url_v2": "http://\(host)/", "token": token]),
            CacheOption(
                type: "s3",
                attributes: keys.merging(["bucket": "b", "region": "r", "endpoint_url": "http://\(host)"]) { $1 }),
        ]
        let sources = [
            "http://\(host)/file", "http://\(host.replacing("127.0.0.1", with: "localhost"))/file",
            "git://http://\(host)/r.git",
            "docker-image://\(host)/app:1", "docker-image://127.0.0.1:1/app:1",
        ]
        try await TestCluster.with(1, change: change) { cluster in
            // The trusted scope comes first, and leaves open connections.
            for (scope, reason) in [("shop", nil), ("shop/run-5", "allow-loopback"), ("listed", "egress-allow")] {
                func expect(_ name: String, isFatal: Bool = true, _ body: () async throws -> String) async throws {
                    let before = server.requests.count
                    let error = try await body()
                    #expect((server.requests.count > before) == (reason == nil), "\(name) in \(scope): \(error)")
                    if let reason, isFatal { #expect(error.contains(reason), "\(name) in \(scope): \(error)") }
                }
                try await expect("push") {
                    let push = ExporterRequest(type: .image, attributes: ["name": host + "/app:1", "push": "true"])
                    return try await Self.build(in: scope, cluster) { $0.exporters = [push] }
                }
                for cache in caches {
                    try await expect("from \(cache.type)", isFatal: false) {
                        try await Self.build(in: scope, cluster) { $0.cacheImports = [cache] }
                    }
                    try await expect("to \(cache.type)") {
                        try await Self.build(in: scope, cluster) { $0.cacheExports = [cache] }
                    }
                }
                // These come last, because a request of a failed export can arrive after its build has ended.
                for source in sources {
                    try await expect(source) {
                        try await Self.build(source, in: scope, cluster)
                    }
                }
            }
        }
        try await server.stop()
    }

    @Test func `a registry cannot send a build to a denied host or to another node`() async throws {
        let target = try await LoopbackHTTPServer.start { _ in .init(404) }
        let denied = "http://" + target.host.replacing("127.0.0.1", with: "localhost")
        let origin = try await LoopbackHTTPServer.start { request in
            request.target.contains("/moved/")
                ? .init(307, headers: [("Location", denied + "/blob")])
                : .init(401, headers: [("WWW-Authenticate", #"Bearer realm="\#(denied)/token""#)])
        }
        func change(_ node: inout NodeConfiguration) {
            Self.set("shop", in: &node, EgressRules(deny: ["localhost", "hub.invalid"]))
            node.registries["hub.invalid"] = RegistryHostConfiguration(mirrors: [target.host])
        }
        try await TestCluster.with(2, change: change) { cluster in
            for image in [origin.host + "/moved:1", origin.host + "/private:1", "hub.invalid/app:1"] {
                let error = try await Self.build("docker-image://" + image, in: "shop", cluster)
                #expect(error.contains("egress-deny"), "\(image): \(error)")
            }
            #expect(target.requests.isEmpty)
            let url = "http://\(cluster.nodes[1].peerAddress)/file"
            let withoutLists = try #require(CacheScope("blog"))
            try await TestCluster.wait("the peer's port is blocked") {
                !cluster.nodes[0].registry.limits(in: withoutLists, egress: []).maySkipRequest(to: url)
            }
            #expect(try await Self.build(url, in: "shop", cluster).contains("a port of another node"))
        }
        for server in [origin, target] { try await server.stop() }
    }

    @Test func `a peer that pulls for a build applies the rules of its coordinator`() async throws {
        let server = try await LoopbackHTTPServer.start { _ in .init(404) }
        let reference = try Reference(parsing: server.host + "/app:1")
        try await TestCluster.with(2) { cluster in
            let node = cluster.nodes[0]
            let blob = try #require(
                (0...UInt8.max).lazy.map { Descriptor(mediaType: "application/x", digest: Digest.of([$0]), size: 1) }
                    .first {
                        node.fetcher.blobs.plan(for: $0.digest, skipsOwners: false).steps.first
                            == .owner(cluster.nodes[1].selfID)
                    })
            for rules in [EgressRules(allow: []), EgressRules(allowsLoopback: false), EgressRules()] {
                let credentials = SessionCredentials(nil, scope: try #require(CacheScope("shop")), egress: [rules])
                let source = node.parts.metadata.images.access(reference, credentials) { _ in }.source
                await #expect(throws: (any Error).self) {
                    try await node.sharing.fetchBlob(blob, from: source)
                }
                #expect(server.requests.isEmpty == (rules != EgressRules()))
            }
        }
        try await server.stop()
    }
}

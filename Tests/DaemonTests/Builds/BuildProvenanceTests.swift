import CacheMap
import CacheRecords
import Cluster
import ClusterModel
import Foundation
import Interfaces
import LLB
import OCI
import Provenance
import Sodium
import Testing

@testable import Coordinator
@testable import Daemon
@testable import NodeFixtures

/// The provenance of real builds.
@Suite(.serialized, .timeLimit(.minutes(3))) struct BuildProvenanceTests {
    /// The part of a predicate that the tests check.
    private struct Predicate: Decodable {
        struct Definition: Decodable {
            var externalParameters: RequestDescription
            var internalParameters: Parameters
        }
        struct Parameters: Decodable { var buildConfig: Steps? }
        struct Steps: Decodable { var llbDefinition: [Step] }
        struct Step: Decodable {
            var inputs: [String]
            var node: String?
            var outcome: String?
        }
        struct Run: Decodable { var metadata: Metadata }
        struct Metadata: Decodable { var buildkit_metadata: Details }
        struct Details: Decodable { var peerbuild_layers: [String: [String]]? }
        var buildDefinition: Definition
        var runDetails: Run
    }

    private static func predicate(of result: BuildResult) throws -> Predicate {
        let attestation = try #require(result.attestations["\(Platform.host)"]?.first)
        #expect(attestation.predicateType == "https://slsa.dev/provenance/v1")
        #expect(attestation.path == "provenance.json" && !attestation.isInlineOnly)
        guard case .bytes(let text) = attestation.contents else { throw BuildError("no text") }
        return try JSONDecoder().decode(Predicate.self, from: Data(text))
    }

    /// Starts a build that requests provenance, and ends it after `body`.
    private static func withBuild(
        _ reference: String, at node: Node, _ session: DirectorySession, options: [String: String] = [:],
        _ body: (Build) async throws -> Void
    ) async throws {
        var request = BuildRequest(reference: reference, session: session)
        request.attributes = options.merging(["attest:provenance": "mode=max"]) { own, _ in own }
        let build = try #require(try await node.builds.beginBuild(request) as? Build)
        do { try await body(build) } catch {
            await build.abandon(reason: "test")
            throw error
        }
        await build.abandon(reason: "test")
    }

    @Test func `JSON files in a directory add provenance fields in name order`() throws {
        let directory = NSTemporaryDirectory() + "peerbuild-fields-\(UUID().uuidString)"
        defer { try? FileManager.default.removeItem(atPath: directory) }
        #expect(try ProvenanceFieldFiles.read(directory) == CustomProvenanceFields())
        #expect(throws: ProvenanceError.self) { try ProvenanceFieldFiles.read("/dev/null") }
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
        for (name, text) in [
            ("b.json", #"{"site": "b"}"#), ("a.json", #"{"site": "a", "x": 1}"#), ("c.txt", "no JSON"),
        ] {
            try Data(text.utf8).write(to: URL(fileURLWithPath: directory + "/" + name))
        }
        var wanted = CustomProvenanceFields()
        try wanted.add(Array(#"{"site": "b", "x": 1}"#.utf8), from: "test")
        #expect(try ProvenanceFieldFiles.read(directory) == wanted)
        #expect(try ProvenanceFieldFiles.read(nil) == CustomProvenanceFields())
    }

    @Test func `provenance names the node that ran each step`() async throws {
        let key = try ClusterKey.generate()
        try await TestCluster.with(2, keys: { _ in ClusterKeyRing(primary: key) }) { cluster in
            let coordinator = cluster.nodes[0]
            try await coordinator.setDraining(node: "n0", true)
            try await Self.withBuild("b", at: coordinator, cluster.session("s")) { build in
                let reference = try await build.load(try TestGraph.chain(["echo 1 > /1"]))
                try await build.evaluate(reference)
                let result = try await ProvenanceWriter(build: build).attested(
                    BuildResult(references: .single(reference)))
                let definition = try Self.predicate(of: result).buildDefinition
                let steps = definition.internalParameters.buildConfig?.llbDefinition ?? []
                #expect(steps.map(\.inputs) == [[], ["step0:0"], ["step1:0"]])
                #expect(steps.map(\.node) == ["n0", "n1", nil])
                #expect(steps.map(\.outcome) == ["loaded", "executed", nil])
                #expect(definition.externalParameters.request.locals?.map(\.name) == ["context"])
                #expect(definition.externalParameters.request.frontend == nil)
            }
        }
    }

    @Test func `a cached build lists the layers of steps whose results only a peer has`() async throws {
        let key = try ClusterKey.generate()
        try await TestCluster.with(2, keys: { _ in ClusterKeyRing(primary: key) }) { cluster in
            let coordinator = cluster.nodes[0]
            try await coordinator.setDraining(node: "n0", true)
            for name in ["cold", "cached"] {
                let keys = try cluster.nodes[1].store.allKeys()
                try await TestCluster.wait("the cache map has the peer's keys") {
                    await coordinator.digests.holders(of: keys).allSatisfy { !$0.isEmpty }
                }
                try await Self.withBuild(name, at: coordinator, cluster.session("s")) { build in
                    let reference = try await build.load(try TestGraph.chain(["echo 1 > /1", "echo 2 > /2"]))
                    try await build.evaluate(reference)
                    let result = try await ProvenanceWriter(build: build).attested(
                        BuildResult(references: .single(reference)))
                    let layers = try Self.predicate(of: result).runDetails.metadata.buildkit_metadata.peerbuild_layers
                    #expect(layers?.mapValues(\.count) == ["step0:0": 1, "step1:0": 2, "step2:0": 3], "\(name)")
                }
            }
        }
    }

    @Test func `provenance of a frontend image's result names the frontend and its arguments`() async throws {
        try await TestCluster.with(1) { cluster in
            try await Self.withBuild("b", at: cluster.nodes[0], cluster.session("s")) { build in
                let arguments = ["source": "example.com/frontend:1", "build-arg:A": "1"]
                let result = try await build.recordingFrontend("gateway.v0", attributes: arguments, inputs: [:]) {
                    BuildResult(references: .single(try await build.load(try TestGraph.chain(["echo 1 > /1"]))))
                }
                try await build.evaluateAll(result)
                let attested = try await ProvenanceWriter(build: build).attested(result)
                let request = try Self.predicate(of: attested).buildDefinition.externalParameters.request
                #expect(request.frontend == "gateway.v0")
                #expect(request.args == arguments)
            }
        }
    }

    @Test func `a step avoids the nodes in its anti-affinity list, unless the list has all nodes`() async throws {
        let key = try ClusterKey.generate()
        try await TestCluster.with(2, keys: { _ in ClusterKeyRing(primary: key) }) { cluster in
            let coordinator = cluster.nodes[0]
            var places = StepAntiAffinity()
            places.add(command: ["/bin/sh", "-c", "echo 1 > /1"], node: "n0")
            for node in ["n0", "n1"] { places.add(command: ["/bin/sh", "-c", "echo 2 > /2"], node: node) }
            try await Self.withBuild("b", at: coordinator, cluster.session("s"), options: places.options) { build in
                let reference = try await build.load(try TestGraph.chain(["echo 1 > /1", "echo 2 > /2"]))
                try await build.evaluate(reference)
                let vertices = build.progress.report(reference: "b", coordinator: "n0", name: { _ in "" }).vertices
                #expect(vertices.filter { $0.outcome == .executed }.map(\.node) == ["n1", "n1"])
            }
        }
    }

    @Test func `oversized provenance falls back to mode=min`() async throws {
        try await TestCluster.with(1) { cluster in
            try await Self.withBuild("b", at: cluster.nodes[0], cluster.session("s")) { build in
                let reference = try await build.load(try TestGraph.chain(["echo 1 > /1"]))
                try await build.evaluate(reference)
                let result = BuildResult(references: .single(reference))
                var writer = ProvenanceWriter(build: build)
                let attestation = try await writer.attested(result).attestations["\(Platform.host)"]?.first
                guard case .bytes(let whole)? = attestation?.contents else { throw BuildError("no text") }
                writer.bytesMax = whole.count - 100
                let short = try Self.predicate(of: try await writer.attested(result)).buildDefinition
                #expect(short.internalParameters.buildConfig == nil)
                writer.bytesMax = 100
                let strict = writer
                await #expect(throws: BuildError.self) { _ = try await strict.attested(result) }
            }
        }
    }

    @Test func `provenance includes the request of the other build that produced an input`() async throws {
        try await TestCluster.with(1) { cluster in
            let node = cluster.nodes[0]
            try Data("FROM scratch AS base\nCOPY bin /\nFROM scratch\nCOPY --from=linked / /\n".utf8)
                .write(to: URL(fileURLWithPath: cluster.context + "/Dockerfile"))
            try await Self.withBuild("maker", at: node, cluster.session("s")) { maker in
                let made = try await maker.runFrontend("dockerfile.v0", attributes: ["target": "base"], inputs: [:])
                // Evaluate while its client is connected, because only that client has the directory.
                try await maker.evaluateAll(made)
                let input = try #require(made.allReferences.first?.definition)
                var child = maker.request.identity
                child.scope = try #require(CacheScope("pr"))
                let call = node.parts.inputProvenance.call(to: "", attributes: [:], inputs: ["made": input], by: child)
                #expect(call.inputs == nil)
                try await Self.withBuild("user", at: node, cluster.session("t")) { user in
                    let result = try await user.runFrontend(
                        "dockerfile.v0", attributes: ["context:linked": "input:made"], inputs: ["made": input])
                    try await user.evaluateAll(result)
                    let attested = try await ProvenanceWriter(build: user).attested(result)
                    let request = try Self.predicate(of: attested).buildDefinition.externalParameters.request
                    #expect(request.frontend == "dockerfile.v0")
                    #expect(request.args == ["context:linked": "input:made"])
                    #expect(request.locals?.map(\.name) == ["context", "dockerfile"])
                    #expect(request.inputs?["made"]?.request.args == ["target": "base"])
                    #expect(request.root == nil)
                }
            }
        }
    }
}

import ClusterModel
import Foundation
import GoFormats
import LLB
import OCI
import SwiftProtobuf
import Testing

@testable import Provenance

/// Tests the predicate of a build that runs `FROM busybox` and a step with a secret, from a local context.
@Suite struct ProvenancePredicateTests {
    private let platform = Platform(os: "linux", architecture: "amd64")
    private let image = Digest.of([1])
    private let definition: Pb_Definition
    private let graph: DefinitionGraph
    private var facts = ProvenanceCapture()
    private var run: BuildInvocation

    init() throws {
        var builder = DefinitionBuilder()
        let file = builder.addSourceFile(
            .with {
                $0.filename = "Dockerfile"
                $0.data = Data("FROM busybox".utf8)
                $0.language = "Dockerfile"
            })
        let place = Pb_Location.with {
            $0.sourceIndex = file
            $0.ranges = [.with { $0.start.line = 2 }]
        }
        let base = builder.add(
            .source(.with { $0.identifier = "docker-image://docker.io/library/busybox:latest@\(Digest.of([1]))" }),
            platform: platform)
        let step = builder.add(
            .exec(
                .with {
                    $0.meta.args = ["make"]
                    $0.mounts = [
                        .with { $0.dest = "/" },
                        .with {
                            $0.input = -1
                            $0.dest = "/run/secrets/key"
                            $0.mountType = .secret
                            $0.secretOpt.id = "key"
                            $0.secretOpt.optional = true
                        },
                    ]
                }), inputs: [base], platform: platform, locations: [place])
        definition = try builder.definition(of: step)
        graph = try DefinitionGraph(definition)
        run = BuildInvocation(
            id: "build1", started: 1_700_000_000_000_000_001, finished: 1_700_000_001_500_000_000, platform: platform,
            dockerfileVersion: "1.0")
        run.placements[graph.vertices[1].digest] = BuildInvocation.StepPlacement(node: "n2", outcome: "executed")
        let blob = Descriptor(mediaType: MediaType.ociLayerGzip, digest: Digest.of([7]), size: 9)
        let layers = [
            LayerDescriptor(id: Digest.of([3]), bytes: 1, blob: blob), LayerDescriptor(id: Digest.of([4]), bytes: 1),
        ]
        run.outputs = [
            graph.vertices[0].digest: [LayerChain([layers[0]])], graph.vertices[1].digest: [LayerChain(layers)],
        ]
        facts.add(graph, pins: [:])
        facts.sources.addDirectory("context")
        facts.request = RequestDescription(
            frontend: "dockerfile.v0",
            attributes: [
                "filename": "Dockerfile", "build-arg:FOO": "bar", "label:a": "b",
                "vcs:source": "https://u:p@host/x.git",
                "vcs:revision": "12", "platform": "linux/amd64", "attest:provenance": "", "target": "all",
                "context:more": "https://u:p@host/y",
            ], sources: facts.sources)
    }

    private func predicate(_ change: (inout ProvenanceOptions) -> Void = { _ in }) throws -> ProvenancePredicate {
        var options = ProvenanceOptions()
        change(&options)
        return try ProvenancePredicate(facts, of: definition, in: run, as: options)
    }

    private func json(_ predicate: ProvenancePredicate, _ version: ProvenanceOptions.Version) throws -> JSONValue {
        try JSONDecoder().decode(JSONValue.self, from: Data(try predicate.json(version)))
    }

    @Test func `the identity and the scope are recorded only if there are any`() throws {
        var other = self
        (other.run.client, other.run.scope) = ("ci", try #require(CacheScope("shop/main")))
        let new = try json(other.predicate(), .v1)["buildDefinition"]?["internalParameters"]
        let old = try json(other.predicate(), .v02)["invocation"]?["environment"]
        let plain = try json(predicate(), .v1)["buildDefinition"]?["internalParameters"]
        for (name, value) in ["peerbuild_identity": "ci", "peerbuild_scope": "shop/main"] {
            #expect(new?[name] == .string(value) && old?[name] == .string(value))
            #expect(plain?[name] == nil)
        }
    }

    @Test func `the request records the compatibility version`() throws {
        var other = self
        other.run.compatibilityVersion = 10
        let new = try json(other.predicate(), .v1)["buildDefinition"]?["externalParameters"]?["request"]
        #expect(new?["compatibilityVersion"] == .integer(10))
        let old = try json(other.predicate(), .v02)["invocation"]?["parameters"]
        #expect(old?["compatibilityVersion"] == .integer(10))
    }

    @Test func `the request records its options, except machine-specific ones`() throws {
        let requested = try predicate().parameters
        #expect(requested.configSource == .init(uri: nil, digest: nil, path: "Dockerfile"))
        #expect(requested.request.frontend == "dockerfile.v0")
        #expect(
            requested.request.args == [
                "build-arg:FOO": "bar", "label:a": "b", "target": "all", "context:more": "https://xxxxx:xxxxx@host/y",
            ])
        #expect(requested.request.secrets == [.init(id: "key", isOptional: true)])
        #expect(requested.request.locals?.map(\.name) == ["context"])
        let details = try predicate().details
        #expect(details.vcs == ["source": "https://xxxxx:xxxxx@host/x.git", "revision": "12"])
    }

    @Test func `min mode omits arguments, labels, secrets and steps, and is marked incomplete`() throws {
        let small = try predicate { $0.mode = .min }
        let requested = small.parameters.request
        #expect(requested.args == ["target": "all", "context:more": "https://xxxxx:xxxxx@host/y"])
        #expect(requested.secrets == nil)
        #expect(small.steps == nil)
        #expect(small.details.source == nil && small.details.layers == nil)
        #expect(!small.isRequestComplete)
        #expect(try predicate().isRequestComplete)
    }

    @Test func `steps are numbered after their inputs and name the node that produced their result`() throws {
        let steps = try #require(try predicate().steps)
        #expect(steps.llbDefinition.map(\.id) == ["step0", "step1", "step2"])
        #expect(steps.llbDefinition.map(\.inputs) == [[], ["step0:0"], ["step1:0"]])
        #expect(steps.llbDefinition.map(\.node) == [nil, "n2", nil])
        #expect(steps.digestMapping.count == 3)
        #expect(steps.step(of: graph.vertices[1].digest) == "step1")
        #expect(steps.llbDefinition[1].op["Op"]?["exec"]?["meta"]?["args"] == .array([.string("make")]))
        #expect(steps.llbDefinition[2].op["Op"] == JSONValue([:]))
    }

    @Test func `the source file is included with the lines of each step`() throws {
        let source = try #require(try predicate().details.source)
        #expect(source.infos.map(\.filename) == ["Dockerfile"])
        #expect(Data(base64Encoded: source.infos[0].data) == Data("FROM busybox".utf8))
        #expect(source.locations.keys.sorted() == ["step0", "step1"])
        let range = JSONValue(["start": JSONValue(["line": 2])])
        #expect(source.locations["step1"]?["locations"] == .array([JSONValue(["ranges": [range]])]))
    }

    @Test func `outputs are recorded by layer ID, and by blob where one exists`() throws {
        let details = try predicate().details
        #expect(details.layerNames == ["step0:0": [Digest.of([3])], "step1:0": [Digest.of([3]), Digest.of([4])]])
        #expect(details.layers?.mapValues { $0.map { $0.map(\.digest) } } == ["step0:0": [[Digest.of([7])]]])
    }

    @Test func `a local directory makes the materials incomplete`() throws {
        let run = try json(predicate(), .v1)["runDetails"]?["metadata"]
        #expect(run?["buildkit_completeness"]?["resolvedDependencies"] == .boolean(false))
        #expect(run?["buildkit_hermetic"] == nil && run?["buildkit_reproducible"] == nil)
        let error = #expect(throws: ProvenanceError.self) { try predicate { $0.requiresCompleteMaterials = true } }
        #expect(error == .incomplete(["context"]))
        #expect(error?.description.hasPrefix("provenance materials are incomplete") == true)
    }

    @Test func `a build with only image sources and no network access is hermetic`() throws {
        var facts = ProvenanceCapture()
        facts.add(graph, pins: [:])
        #expect(facts.hasCompleteMaterials && facts.usesNetwork)
        var builder = DefinitionBuilder()
        let base = builder.add(.source(.with { $0.identifier = "docker-image://busybox@\(image)" }))
        let exec = Pb_ExecOp.with {
            $0.meta.args = ["make"]
            $0.mounts = [.with { $0.dest = "/" }]
            $0.network = .none
        }
        let step = builder.add(.exec(exec), inputs: [base])
        var quiet = ProvenanceCapture()
        quiet.add(try DefinitionGraph(try builder.definition(of: step)), pins: [:])
        let predicate = try ProvenancePredicate(quiet, of: definition, in: run, as: ProvenanceOptions())
        let metadata = try json(predicate, .v1)["runDetails"]?["metadata"]
        let completeness = JSONValue(["request": false, "resolvedDependencies": true])
        #expect(metadata?["buildkit_hermetic"] == .boolean(true))
        #expect(metadata?["buildkit_completeness"] == completeness)
    }

    @Test func `both versions use SLSA's field names and nanosecond timestamps`() throws {
        let predicate = try predicate { $0.builderID = "ci" }
        let new = try json(predicate, .v1)
        let run = new["runDetails"]
        #expect(run?["builder"] == JSONValue(["id": "ci"]))
        #expect(run?["metadata"]?["invocationId"] == .string("build1"))
        #expect(run?["metadata"]?["startedOn"] == .string("2023-11-14T22:13:20.000000001Z"))
        #expect(run?["metadata"]?["buildkit_completeness"]?["request"] == .boolean(true))
        #expect(new["buildDefinition"]?["internalParameters"]?["builderPlatform"] == .string("linux/amd64"))
        #expect(new["buildDefinition"]?["internalParameters"]?["dockerfileVersion"] == .string("1.0"))
        let old = try json(predicate, .v02)
        #expect(old["buildType"] == .string("https://mobyproject.org/buildkit@v1"))
        #expect(old["invocation"]?["configSource"]?["entryPoint"] == .string("Dockerfile"))
        #expect(old["invocation"]?["environment"]?["platform"] == .string("linux/amd64"))
        #expect(old["metadata"]?["buildFinishedOn"] == .string("2023-11-14T22:13:21.500000000Z"))
        #expect(old["metadata"]?["https://mobyproject.org/buildkit@v1#metadata"]?["vcs"] != nil)
        #expect(old["materials"] == new["buildDefinition"]?["resolvedDependencies"])
    }

    @Test func `the operator's custom fields are added but cannot replace standard fields`() throws {
        var run = run
        try run.customFields.add(Array(#"{"site": "a", "n": [1, 2.5]}"#.utf8), from: "a.json")
        try run.customFields.add(Array(#"{"site": "b"}"#.utf8), from: "b.json")
        let predicate = try ProvenancePredicate(facts, of: definition, in: run, as: ProvenanceOptions())
        let new = try json(predicate, .v1)
        let internals = new["buildDefinition"]?["internalParameters"]
        #expect(internals?["site"] == .string("b"))
        #expect(internals?["n"] == .array([.integer(1), .number(2.5)]))
        #expect(internals?["buildConfig"] != nil && internals?["builderPlatform"] != nil)
        let old = try json(predicate, .v02)
        #expect(old["invocation"]?["environment"]?["site"] == .string("b"))
        for (text, reason) in [("[]", "it is not a JSON object"), (#"{"platform": 1}"#, "platform is a reserved")] {
            let error = #expect(throws: ProvenanceError.self) {
                try run.customFields.add(Array(text.utf8), from: "c.json")
            }
            #expect(error?.description.hasPrefix("c.json cannot be added") == true)
            #expect(error?.description.contains(reason) == true)
        }
    }
}

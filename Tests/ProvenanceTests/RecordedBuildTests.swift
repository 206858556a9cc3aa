import ClusterModel
import Foundation
import LLB
import OCI
import SourcePolicies
import SwiftProtobuf
import Testing

@testable import Provenance

/// Tests reading provenance in order to rebuild from it.
@Suite struct RecordedBuildTests {
    private static let image = Digest.of([1])
    private static let commit = String(repeating: "a", count: 40)

    /// Returns the statement of a build with `FROM busybox`, a step on node `n1`, and a Git context.
    private static func statement(
        _ options: ProvenanceOptions = ProvenanceOptions(),
        attributes: [String: String] = ["context": "https://u:p@host/x.git#main:sub", "filename": "a/Dockerfile"],
        source: String = "git://host/x.git#main:sub", _ change: (inout ProvenanceCapture) -> Void = { _ in }
    ) throws -> [UInt8] {
        var builder = DefinitionBuilder()
        _ = builder.addSourceFile(
            .with {
                $0.filename = "Dockerfile"
                $0.data = Data("FROM busybox".utf8)
            })
        let base = builder.add(
            .source(.with { $0.identifier = "docker-image://docker.io/library/busybox:latest@\(image)" }))
        let files = builder.add(
            .source(
                .with {
                    $0.identifier = source
                    if source.hasPrefix("git:") { $0.attrs["git.fullurl"] = "https://u:p@host/x.git" }
                }))
        let step = builder.add(
            .exec(
                .with {
                    $0.meta.args = ["make", "all"]
                    $0.mounts = [
                        .with { $0.dest = "/" },
                        .with {
                            $0.dest = "/src"
                            $0.input = 1
                            $0.output = -1
                        },
                    ]
                }), inputs: [base, files])
        let definition = try builder.definition(of: step)
        let graph = try DefinitionGraph(definition)
        var run = BuildInvocation(
            id: "b", started: 0, finished: 0, platform: Platform(os: "linux", architecture: "amd64"),
            dockerfileVersion: "1")
        var facts = ProvenanceCapture()
        let layers = [LayerDescriptor(id: Digest.of([3]), bytes: 1), LayerDescriptor(id: Digest.of([4]), bytes: 1)]
        var pins: [Digest: ProvenanceCapture.Pin] = [:]
        for vertex in graph.vertices {
            switch vertex.operation.op {
            case .exec:
                run.placements[vertex.digest] = .init(node: "n1", outcome: "executed")
                run.outputs[vertex.digest] = [LayerChain(layers)]
            case .source(let source) where source.identifier.hasPrefix("git:"): pins[vertex.digest] = .commit(commit)
            case .source(let source) where source.identifier.hasPrefix("docker"):
                run.outputs[vertex.digest] = [LayerChain([layers[0]])]
            default: continue
            }
        }
        facts.add(graph, pins: pins)
        change(&facts)
        facts.request = RequestDescription(
            frontend: "dockerfile.v0", attributes: attributes, sources: facts.sources)
        let predicate = try ProvenancePredicate(facts, of: definition, in: run, as: options).json(options.version)
        let type = Array(#"{"predicateType":"\#(options.version.predicateType)","predicate":"#.utf8)
        return type + predicate + Array("}".utf8)
    }

    @Test(arguments: [ProvenanceOptions.Version.v1, .v02])
    func `both SLSA versions yield the parameters for a rebuild`(version: ProvenanceOptions.Version) throws {
        var options = ProvenanceOptions()
        options.version = version
        let build = try RecordedBuild(
            statement: try Self.statement(
                options,
                attributes: [
                    "context": "https://u:p@host/x.git#main:sub", "filename": "a/Dockerfile", "target": "t",
                    "build-arg:A": "b", "no-cache": "", "peerbuild.elsewhere:n7": "12",
                ]))
        #expect(build.frontend == "dockerfile.v0" && build.filename == "a/Dockerfile")
        #expect(build.options == ["target": "t", "build-arg:A": "b"])
        // Masked credentials are removed, because they would be used as real ones.
        #expect(build.context == "https://host/x.git#main:sub")
        #expect(build.dockerfile == Array("FROM busybox".utf8))
        #expect(build.clientContexts.isEmpty)
        #expect(build.steps.filter { !$0.command.isEmpty }.map(\.node) == ["n1"])
        #expect(build.placements.nodes(of: ["make", "all"]) == ["n1"])
        #expect(build.node(ofLayer: 1, of: 2) == "n1")
        #expect(build.node(ofLayer: 1, of: 3) == nil)
    }

    @Test func `inputs that only the client had are reported`() throws {
        let directory = try RecordedBuild(
            statement: try Self.statement(
                attributes: ["context:base": "oci-layout://store:latest@\(Self.image)"], source: "local://context"))
        #expect(directory.context == nil && directory.filename == "Dockerfile")
        #expect(directory.clientContexts == ["base", "context"])
        let upload = "http://buildkit-session/1"
        let archive = try RecordedBuild(
            statement: try Self.statement(attributes: ["context": upload], source: upload))
        #expect(archive.context == nil && archive.clientContexts == ["context"])
    }

    @Test func `insufficient provenance is rejected with advice`() throws {
        var small = ProvenanceOptions()
        small.mode = .min
        let text = try Self.statement(small)
        #expect(throws: RecordedBuildError.minMode) { try RecordedBuild(statement: text) }
        #expect(throws: RecordedBuildError.unknownType("x")) {
            try RecordedBuild(statement: Array(#"{"predicateType":"x","predicate":{}}"#.utf8))
        }
        for text in ["", "[]", #"{"predicateType":"https://slsa.dev/provenance/v1","predicate":{}}"#] {
            #expect {
                try RecordedBuild(statement: Array(text.utf8))
            } throws: {
                if case .malformed? = $0 as? RecordedBuildError { true } else { false }
            }
        }
        #expect("\(RecordedBuildError.minMode)".contains("--provenance=mode=max"))
    }

    @Test func `sources are pinned to their recorded versions`() throws {
        let pins = try RecordedBuild(statement: try Self.statement()).materials.flatMap(SourcePin.pins)
        let (image, place) = ("docker-image://docker.io/library/busybox:latest", "git://host/x.git#")
        #expect(
            Set(pins) == [
                SourcePolicy.Rule(.convert, image, match: .exact, replacement: "\(image)@\(Self.image)"),
                SourcePolicy.Rule(.convert, place + "main", match: .exact, replacement: place + Self.commit),
                SourcePolicy.Rule(.convert, place + "main:*", replacement: place + Self.commit + ":${1}"),
            ])
        let named = SourcePin.pins(for: Material(uri: "https://Host/X.git#v1", commit: Self.commit))
        #expect(named.first?.selector.identifier == "git://Host/X.git#v1")
        let file = Material(uri: "https://host/file", digest: ["sha256": Self.image.hex])
        #expect(
            SourcePin.pins(for: file) == [
                SourcePolicy.Rule(
                    .convert, file.uri, match: .exact, replacement: file.uri,
                    attributes: ["http.checksum": "\(Self.image)"])
            ])
        for uri in [
            "pkg:oci/x@1", "pkg:docker/", "pkg:docker/@", "pkg:docker/@1", "pkg:docker/%zz%", "https://host/unknown",
        ] {
            #expect(SourcePin.pins(for: Material(uri: uri, digest: nil)).isEmpty, "\(uri)")
        }
    }

    @Test func `a source that resolved differently is reported, whether pinned or not`() throws {
        let first = try RecordedBuild(statement: try Self.statement())
        var now = first
        #expect(now.changedSources(since: first).isEmpty)
        now.materials = first.materials.map { material in
            guard material.uri.hasPrefix("https:") else { return material }
            return Material(uri: "https://xxxxx:xxxxx@host/x.git#" + Self.commit, commit: Self.commit)
        }
        #expect(now.changedSources(since: first).isEmpty)
        // The image of a frontend or a scanner, which no step reads.
        now.materials.append(Material(uri: "pkg:docker/docker/dockerfile@1", digest: ["sha256": Self.image.hex]))
        #expect(now.changedSources(since: first).isEmpty)
        now.materials.removeAll { $0.uri.hasPrefix("pkg:") }
        #expect(
            now.changedSources(since: first) == [
                "docker.io/library/busybox:latest: sha256:\(Self.image.hex) then, not read now"
            ])
    }

    @Test func `the nodes that ran each command round-trip through request options, within limits`() {
        var placements = StepAntiAffinity()
        placements.add(command: ["make"], node: "a")
        placements.add(command: ["make"], node: "b")
        placements.add(command: ["test", "x"], node: "b")
        let read = StepAntiAffinity(options: placements.options.merging(["target": "x"]) { own, _ in own })
        #expect(read == placements)
        #expect(read.nodes(of: ["make"]) == ["a", "b"])
        #expect(read.nodes(of: ["test x"]).isEmpty)
        let many = (0...StepAntiAffinity.commandsMax).map(String.init).joined(separator: ",")
        let bounded = StepAntiAffinity(options: [StepAntiAffinity.optionPrefix + "a": many])
        #expect(bounded.options.values.first?.split(separator: ",").count == StepAntiAffinity.commandsMax)
    }
}

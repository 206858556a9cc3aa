internal import ArgumentParser
internal import Client
internal import Foundation
internal import LLB
internal import OCI
internal import Provenance
internal import SourcePolicies
internal import Testing

@testable internal import ImageDiff
@testable internal import PeerBuild

/// The translation of a provenance to solve options, and of a comparison to a report.
@Suite struct ReplayTests {
    /// The provenance of a build with one command, as a node wrote it.
    private static func recorded(
        source: String = "local://context", configSource: String = #"{"path":"Dockerfile"}"#,
        request: String = #""args":{"build-arg:A":"b"}"#, node: String = "n1"
    ) throws -> RecordedBuild {
        let text = """
            {"predicateType":"https://slsa.dev/provenance/v1","predicate":{
            "buildDefinition":{"externalParameters":{"configSource":\(configSource),
            "request":{"frontend":"dockerfile.v0",\(request)}},
            "internalParameters":{"buildConfig":{"llbDefinition":[
            {"id":"step0","op":{"Op":{"source":{"identifier":"\(source)"}}},"node":"n1"},
            {"id":"step1","op":{"Op":{"exec":{"meta":{"args":["make"]}}}},"inputs":["step0:0"],"node":"\(node)"},
            {"id":"step2","op":{"Op":null},"inputs":["step1:0"]}]}},
            "resolvedDependencies":[{"uri":"pkg:docker/busybox@latest","digest":{"sha256":"\(Digest.of([1]).hex)"}}]},
            "runDetails":{"metadata":{"buildkit_metadata":{
            "source":{"infos":[{"filename":"Dockerfile","data":"RlJPTSB4"}]},
            "peerbuild_layers":{"step1:0":["x"]}}}}}}
            """
        return try RecordedBuild(statement: Array(text.utf8))
    }

    private static func plan(
        _ recorded: RecordedBuild, _ flags: [String], archive: String? = nil,
        _ check: (ReplayPlan) throws -> Void = { _ in }
    ) throws {
        let scratch = ScratchDirectories()
        defer { scratch.remove() }
        let system = BuildPlan.ClientSystem(
            environment: ["SOURCE_DATE_EPOCH": "5", "DOCKER_DEFAULT_PLATFORM": "linux/s390x"],
            standardInput: { [] }, temporaryDirectory: scratch.make)
        try check(
            try ReplayPlan(
                recorded, try ReplayFlags.parse(["image"] + flags), platform: "linux/amd64", archive: archive, system))
    }

    @Test func `a replay needs the local context again, and takes the Dockerfile from the provenance`() throws {
        let recorded = try Self.recorded(request: #""args":{"build-arg:A":"b"},"compatibilityVersion":20"#)
        #expect {
            try Self.plan(recorded, [])
        } throws: {
            "\($0)".contains("--context DIR")
        }
        try Self.plan(recorded, ["--context", "/tmp", "-o", "type=oci,dest=/tmp/x.tar"]) { plan in
            let request = plan.request
            #expect(request.directories["context"] == "/tmp" && request.compatibilityVersion == 20)
            let directory = try #require(request.directories["dockerfile"])
            #expect(try String(contentsOfFile: directory + "/Dockerfile", encoding: .utf8) == "FROM x")
            #expect(
                request.attributes == [
                    "filename": "Dockerfile", "platform": "linux/amd64", "build-arg:A": "b",
                    "attest:provenance": "mode=max",
                ])
            let image = "docker-image://docker.io/library/busybox:latest"
            let pin = SourcePolicy.Rule(.convert, image, match: .exact, replacement: "\(image)@\(Digest.of([1]))")
            #expect(request.replacements == [pin])
        }
    }

    @Test func `--verify reruns all steps and avoids their original nodes`() throws {
        try Self.plan(try Self.recorded(), ["--verify", "--context", "/tmp"], archive: "/tmp/again.tar") { plan in
            let attributes = plan.request.attributes
            #expect(attributes["no-cache"] == "")
            #expect(StepAntiAffinity(options: attributes).nodes(of: ["make"]) == ["n1"])
            #expect(plan.request.exporters == [.init(type: "oci", target: .file("/tmp/again.tar"))])
        }
        #expect(throws: (any Error).self) { try ReplayFlags.parse(["image", "--verify", "--push"]) }
    }

    @Test func `a provenance cannot make a local path the context`() throws {
        for place in ["/etc", "-", "--file=/etc/passwd", "file:///etc"] {
            let recorded = try Self.recorded(source: "git://x/y", configSource: #"{"uri":"\#(place)"}"#)
            #expect(throws: CommandError.self, "\(place)") { try Self.plan(recorded, []) }
        }
        let address = "https://host/x.git#main"
        let other = try Self.recorded(source: "git://x/y", configSource: #"{"uri":"\#(address)"}"#)
        #expect {
            try Self.plan(other, ["--context", "/tmp"])
        } throws: {
            "\($0)".contains("omit --context")
        }
        let recorded = try Self.recorded(
            source: "git://host/x.git#main", configSource: #"{"uri":"\#(address)","path":"a/b"}"#)
        try Self.plan(recorded, ["-o", "type=local,dest=/tmp/out"]) { plan in
            #expect(plan.request.attributes["context"] == address && plan.request.attributes["filename"] == "a/b")
            #expect(plan.request.attributes["attest:provenance"] == "mode=max,inline-only=true")
            #expect(plan.request.directories.isEmpty)
        }
    }

    @Test func `a provenance cannot select caches, attestations or nodes`() throws {
        let arguments = """
            "args":{"target":"t","no-cache":"","cache-from":"evil/x","cache-imports":"[]","attest:sbom":"generator=evil/x",
            "cgroup-parent":"/x","peerbuild.elsewhere:n7":"12"}
            """
        #expect(try Self.recorded(request: arguments).options == ["target": "t"])
    }

    @Test func `a replay requires the secrets that its steps use`() throws {
        let recorded = try Self.recorded(
            request: #""secrets":[{"id":"key"},{"id":"may","optional":true}],"ssh":[{"id":"default"}]"#)
        #expect {
            try Self.plan(recorded, ["--context", "/tmp"])
        } throws: {
            "\($0)" == "its steps need --secret id=key"
        }
    }

    @Test func `the report lists steps, nodes and files without terminal control characters`() throws {
        let first = try Self.recorded()
        let now = try Self.recorded(node: #"n2\u001b[2J"#)
        func report(_ files: [LayerFiles.Path: LayerFiles.Change], now: RecordedBuild) -> ReplayReport {
            ReplayReport(
                image: "app", first: first, now: now,
                difference: ImageDifference(
                    layerCounts: (1, 1), layers: [.init(index: 0, step: "RUN make", files: files)]))
        }
        let bad = report(["/a\u{1B}[2J": .changed(["contents", "mode"]), "/b": .added, "/c": .time], now: now)
        #expect(!bad.isReproduced)
        #expect(
            bad.text == """
                app does not reproduce: 1 of 1 layers differs
                  1 command ran again at n2 [2J
                  RUN make (first at n1, now at n2 [2J)
                    /a [2J: other contents, mode
                    /b: was not there
                """)
        let good = report(["/c": .time], now: first)
        #expect(good.isReproduced)
        #expect(
            good.text == """
                app reproduces: all files are the same, only times differ, in 1 layer
                  1 command ran again at n1; 1 of them on the original node, because no other node was available
                """)
    }
}

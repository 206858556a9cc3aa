import OCI
import Testing

@testable import Provenance

/// Tests how provenance describes requests and their parent requests.
@Suite struct RequestDescriptionTests {
    private let commit = String(repeating: "b", count: 64)

    @Test func `a Git context records its commit, whichever subdirectory is built`() {
        var sources = ProvenanceSources()
        sources.addRepository("https://u:p@host/x.git#v1", commit: commit)
        let request = RequestDescription(
            frontend: "dockerfile.v0", attributes: ["context": "https://u:p@host/x.git#v1:src", "filename": "a"],
            sources: sources)
        #expect(
            request.configSource
                == .init(uri: "https://xxxxx:xxxxx@host/x.git#v1:src", digest: ["sha256": commit], path: "a"))
        #expect(request.request == .init(frontend: "dockerfile.v0"))
    }

    @Test(arguments: [("http://u:p@proxy:1", "http://xxxxx:xxxxx@proxy:1"), ("u:p@proxy:1", "xxxxx:xxxxx@proxy:1")])
    func `the password of a proxy is masked`(given: String, recorded: String) {
        let request = RequestDescription(
            frontend: "x", attributes: ["build-arg:https_proxy": given], sources: ProvenanceSources())
        #expect(request.request.args == ["build-arg:https_proxy": recorded])
    }

    @Test func `the context can use a different option key`() {
        let request = RequestDescription(
            frontend: "x", attributes: ["contextkey": "main", "main": "https://host/a.tar", "context": "b"],
            sources: ProvenanceSources())
        #expect(request.configSource.uri == "https://host/a.tar")
        #expect(request.request.args == ["contextkey": "main", "context": "b"])
    }

    @Test func `the built-in frontend is not recorded as an external source`() {
        let attributes = ["source": "dockerfile.v0", "cmdline": "dockerfile.v0"]
        let request = RequestDescription(
            frontend: "dockerfile.v0", attributes: attributes, sources: ProvenanceSources())
        #expect(request.request.args == ["cmdline": "dockerfile.v0"])
    }

    @Test func `fields that only max mode includes are also removed from nested requests`() {
        func described(_ attributes: [String: String]) -> RequestDescription {
            RequestDescription(frontend: "dockerfile.v0", attributes: attributes, sources: ProvenanceSources())
        }
        var request = described(["target": "a"])
        request.request.inputs = ["base": described(["build-arg:X": "1", "target": "b"])]
        request.request.root = .request(described(["label:X": "1"]))
        let isReduced = request.reduce()
        #expect(isReduced)
        #expect(request.request.args == ["target": "a"])
        #expect(request.request.inputs?["base"]?.request.args == ["target": "b"])
        #expect(request.request.root == .request(described([:])))
        let isReducedAgain = request.reduce()
        #expect(!isReducedAgain)
    }

    @Test func `counting requests with shared inputs does not take exponential time`() {
        var request = RequestDescription(frontend: "x", attributes: ["a": "b"], sources: ProvenanceSources())
        #expect(request.size(upTo: 1_000_000) == 10_002)
        for _ in 0..<100 {
            let last = request
            request.request.inputs = ["a": last, "b": last]
        }
        #expect(request.size(upTo: RequestDescription.bytesMax) >= RequestDescription.bytesMax)
    }
}

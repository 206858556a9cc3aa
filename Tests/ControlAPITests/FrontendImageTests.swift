import Foundation
import GRPCCore
import GRPCTransport
import Interfaces
import LLB
import OCI
import Protos
import SwiftProtobuf
import Synchronization
import Tasks
import Testing

@testable import ControlAPI

/// Frontend images.
///
/// An in-process client stands in for the frontend's process.
@Suite(.timeLimit(.minutes(1)))
struct FrontendImageTests {
    /// A container whose process uses the gateway API over its streams and exits with `code`.
    private final class Frontend: BuildContainer, ContainerProcess {
        let tunnel = HTTP2Tunnel(.client, limits: HTTP2Limits())
        let ended = Promise<ProcessEnd>()
        let request = Mutex<ProcessRequest?>(nil)

        func start(_ request: ProcessRequest) async throws -> any ContainerProcess {
            self.request.withLock { $0 = request }
            return self
        }
        func readFile(_ path: String, ofMount index: Int, range: Range<Int64>?) async throws -> [UInt8] { [] }
        func stat(_ path: String, ofMount index: Int) async throws -> FileStat { FileStat(path: path, mode: 0) }
        func readDirectory(_ path: String, ofMount index: Int, pattern: String?) async throws -> [FileStat] { [] }
        func release() async throws {}

        func nextOutput() async -> ProcessOutput? {
            guard ended.outcome == nil, let bytes = await tunnel.nextOutput() else { return nil }
            return ProcessOutput(stream: 1, bytes: bytes)
        }
        func end() async -> ProcessEnd { (try? await ended.value) ?? .released }
        func write(_ bytes: [UInt8]) async { _ = bytes.withUnsafeBytes { tunnel.receive($0) } }
        func finishInput() {}
        func resize(rows: Int, columns: Int) {}
        func signal(_ number: Int32) { ended.fulfil(.exited(128 + number)) }
    }

    private static func backend(_ frontend: Frontend) -> RecordingBackend {
        var behaviour = RecordingBackend.Behaviour()
        behaviour.frontend = { _, name, attributes in
            var error = BuildError("frontend \(name) is not supported")
            error.missing = .frontendImage(attributes["source"] ?? "", line: nil)
            throw error
        }
        behaviour.container = { frontend }
        return RecordingBackend(behaviour)
    }

    @Test func `the result that the frontend process returns reaches the client`() async throws {
        let frontend = Frontend()
        try await Harness.run(Self.backend(frontend)) { harness in
            async let solved = harness.control.solve(
                .with {
                    $0.ref = "b1"
                    $0.frontend = "gateway.v0"
                    $0.frontendAttrs = ["source": "example.com/frontend:1", "target": "x"]
                })
            // The node relays the process's streams, so the connection does not have to be run.
            let client = GRPCClient(transport: HTTP2ClientTransport(frontend.tunnel))
            let bridge = Bridge.Client(wrapping: client)
            #expect(try await bridge.ping(.init()).workers.first?.id == "node-1")
            let answer = try await bridge.solve(
                .with {
                    $0.definition.def = [Data("op".utf8)]
                    $0.allowResultReturn = true
                    $0.allowResultArrayRef = true
                })
            _ = try await bridge.return(.with { $0.result = answer.result })
            frontend.ended.fulfil(.exited(0))
            _ = try await solved
            let build = try #require(harness.backend.builds.first)
            guard case .single(let reference) = build.finished.first?.references else {
                Issue.record("nothing was finished")
                return
            }
            #expect(reference.id == "ref-2", "the first one is the image")
            // Provenance attributes both the image and the definition that it sent to the frontend.
            #expect(build.calls.count { $0 == "load for gateway.v0 example.com/frontend:1" } == 2)
            let meta = try #require(frontend.request.withLock(\.self)?.meta)
            #expect(meta.args == ["/run"] && meta.cwd == "/")
            #expect(meta.env.contains("BUILDKIT_FRONTEND_OPT_1=target=x"))
        }
    }

    @Test func `a frontend that exits without a result fails the build`() async throws {
        let frontend = Frontend()
        frontend.ended.fulfil(.exited(2))
        try await Harness.run(Self.backend(frontend)) { harness in
            let error = await #expect(throws: RPCError.self) {
                try await harness.control.solve(
                    .with {
                        $0.ref = "b1"
                        $0.frontend = "gateway.v0"
                        $0.frontendAttrs = ["source": "example.com/frontend:1"]
                    })
            }
            #expect(
                error?.message == "the frontend image example.com/frontend:1 exited without a result: exit code: 2")
        }
    }

    @Test func `an error in loading a frontend image is reported at the line that names the image`() async {
        struct NotFound: Error, CustomStringConvertible {
            var description: String { "example.com/frontend:1: not found" }
        }
        let line = BuildError.SourceLocation(info: .with { $0.filename = "Dockerfile" }, ranges: [])
        let error = await #expect(throws: BuildError.self) {
            try await FrontendRunner.located([line]) { throw NotFound() }
        }
        #expect(error?.message == "example.com/frontend:1: not found")
        #expect(error?.sources.map(\.info.filename) == ["Dockerfile"])
        await #expect(throws: CancellationError.self) {
            try await FrontendRunner.located([line]) { throw CancellationError() }
        }
    }

    @Test func `the image config determines the command and the frontend's capabilities`() throws {
        let config = try FrontendImageConfig(
            Array(
                """
                {"config": {"Entrypoint": ["/bin/front"], "WorkingDir": "/w", "Env": ["A=b"], "Labels": {
                "moby.buildkit.frontend.caps": "moby.buildkit.frontend.inputs, x",
                "moby.buildkit.frontend.network.none": "true"}}}
                """.utf8))
        #expect(config.arguments == ["/bin/front"] && config.directory == "/w" && config.environment == ["A=b"])
        #expect(config.isOffline)
        #expect(config.missingCapability("x", hasInputs: true) == nil)
        #expect(config.missingCapability("x,y", hasInputs: false) == "y")
        let bare = try FrontendImageConfig(Array("{}".utf8))
        #expect(bare.arguments == ["/run"] && bare.directory == "/" && !bare.isOffline)
        #expect(bare.missingCapability(nil, hasInputs: true) == "moby.buildkit.frontend.inputs")
    }
}

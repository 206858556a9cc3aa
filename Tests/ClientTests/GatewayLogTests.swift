import Foundation
import LLB
import Protos
import SwiftProtobuf
import Testing

@testable import Client

@Suite struct GatewayLogTests {
    private typealias Result = Moby_Buildkit_V1_Frontend_Result

    /// A result for two platforms with an attestation, whose IDs count from `first`.
    private static func result(from first: Int, graph: String = "graph", config: String = "config") -> Result {
        func ref(_ offset: Int) -> Moby_Buildkit_V1_Frontend_Ref {
            .with { ($0.id, $0.def.def) = ("b-\(first + offset)", [Data("\(graph) \(offset)".utf8)]) }
        }
        return .with {
            $0.refs.refs = ["amd64": ref(0), "arm64": ref(1)]
            $0.attestations = ["amd64": .with { $0.attestation = [.with { $0.ref = ref(2) }] }]
            $0.metadata = ["containerimage.config": Data(config.utf8), "other": Data()]
        }
    }

    private static func response(_ result: Result) throws -> [UInt8] {
        try Moby_Buildkit_V1_Frontend_SolveResponse.with { $0.result = result }.serializedBytes()
    }

    private static func returned(_ result: Result, by log: GatewayLog) throws -> Result {
        let request: [UInt8] = try Moby_Buildkit_V1_Frontend_ReturnRequest.with { $0.result = result }.serializedBytes()
        return try Moby_Buildkit_V1_Frontend_ReturnRequest(serializedBytes: log.translated(request, of: "Return"))
            .result
    }

    @Test func `the client's IDs stay valid over two failovers, although each node reuses them`() throws {
        var log = GatewayLog()
        _ = try log.record("Solve", [], Self.response(Self.result(from: 1)))
        log.beginReplay()
        try log.verify(Self.response(Self.result(from: 4)), of: log.calls[0])
        let response = try log.record("Solve", [], Self.response(Self.result(from: 1, graph: "second")))
        let second = try Moby_Buildkit_V1_Frontend_SolveResponse(serializedBytes: response).result
        #expect(try Self.returned(Self.result(from: 1), by: log) == Self.result(from: 4))
        #expect(try Self.returned(second, by: log) == Self.result(from: 1, graph: "second"))

        log.beginReplay()
        try log.verify(Self.response(Self.result(from: 2)), of: log.calls[0])
        try log.verify(Self.response(Self.result(from: 7, graph: "second")), of: log.calls[1])
        #expect(try Self.returned(Self.result(from: 1), by: log) == Self.result(from: 2))
        #expect(try Self.returned(second, by: log) == Self.result(from: 7, graph: "second"))
    }

    @Test func `another graph, config or file is a difference`() throws {
        var log = GatewayLog()
        _ = try log.record("Solve", [], Self.response(Self.result(from: 1)))
        _ = try log.record("ReadFile", [], [10, 1, 65])
        for changed in [Self.result(from: 1, graph: "moved"), Self.result(from: 1, config: "moved")] {
            #expect(throws: GatewayLog.Difference.self) { try log.verify(Self.response(changed), of: log.calls[0]) }
        }
        #expect(throws: GatewayLog.Difference.self) { try log.verify([10, 1, 66], of: log.calls[1]) }
    }

    @Test func `a container, a result without a definition and too many calls end the log`() throws {
        let bare = try Self.response(.with { $0.ref.id = "b-1" })
        let calls = [
            ("NewContainer", [UInt8](), [UInt8]()), ("Solve", [], bare),
            ("Warn", Array(repeating: 0, count: GatewayLog.bytesMax), []),
        ]
        for (method, request, response) in calls {
            var log = GatewayLog()
            #expect(try log.record(method, request, response) == response)
            #expect(log.obstacle != nil && log.isEmpty, "\(method)")
        }
    }
}

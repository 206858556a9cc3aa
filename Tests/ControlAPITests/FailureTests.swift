import Foundation
import GRPCCore
import Interfaces
import LLB
import Protos
import SwiftProtobuf
import Testing

@testable import ControlAPI

struct FailureTests {
    private static func failure(lines: Int, at line: Int32, width: Int = 40) -> BuildError {
        let text = (1...lines).map { "RUN \($0) " + String(repeating: "x", count: width) }.joined(separator: "\n")
        var error = BuildError("it failed", exitCode: 1)
        error.sources = [
            .init(
                info: .with {
                    $0.filename = "Dockerfile"
                    $0.data = Data(text.utf8)
                },
                ranges: [
                    .with {
                        $0.start.line = line
                        $0.end.line = line
                    }
                ])
        ]
        return error
    }

    @Test(arguments: [1, 50, 400, 3000, 100_000])
    func `trailers are bounded for any Dockerfile, and keep the failing lines`(lines: Int) throws {
        let error = ErrorStatus.rpcError(for: Self.failure(lines: lines, at: Int32(max(1, lines - 5))))
        let encoded = error.metadata.reduce(error.message.utf8.count) {
            $0 + $1.key.utf8.count + $1.value.encoded().utf8.count
        }
        #expect(encoded < 256 << 10)
        let bytes = try #require(error.metadata[binaryValues: "grpc-status-details-bin"].first { _ in true })
        let status = try Google_Rpc_Status(serializedBytes: bytes)
        #expect(status.code == 2)
        #expect(status.details.contains { $0.typeURL == ErrorStatus.exitType })
        let source = try #require(status.details.first { $0.typeURL == ErrorStatus.sourceType })
        let json = try #require(try JSONSerialization.jsonObject(with: source.value) as? [String: Any])
        let info = try #require(json["info"] as? [String: Any])
        let data = try #require((info["data"] as? String).flatMap { Data(base64Encoded: $0) })
        let kept = String(decoding: data, as: UTF8.self).components(separatedBy: "\n")
        #expect(kept[max(1, lines - 5) - 1].hasPrefix("RUN \(max(1, lines - 5)) x"))
    }

    @Test func `a policy denial's messages are included in the error details`() throws {
        var error = BuildError("not allowed")
        error.denyMessages = ["too old", "use another"]
        let detail = try #require(ErrorStatus.status(of: error).details.first)
        #expect(detail.typeURL == "github.com/moby/buildkit/policysession.DecisionResponse+json")
        #expect(
            String(decoding: detail.value, as: UTF8.self)
                == #"{"action":"DENY","denyMessages":[{"message":"too old"},{"message":"use another"}]}"#)
    }

    @Test func `a message of any length and alphabet fits into the trailers`() {
        let error = ErrorStatus.rpcError(for: BuildError(String(repeating: "ß", count: 50_000)))
        #expect(error.message.utf8.count <= ErrorStatus.messageBytesMax + 8)
        #expect(error.code == .unknown)
    }

    @Test func `the failed op is included for debuggers unless it is large`() throws {
        var error = BuildError("it failed")
        var step = Pb_Op.with {
            $0.exec.meta.args = ["false"]
            $0.exec.mounts = [.with { $0.dest = "/" }, .with { $0.dest = "/cache" }]
        }
        func detail() throws -> [String: Any]? {
            let found = ErrorStatus.status(of: error).details.first { $0.typeURL == ErrorStatus.solveType }
            return try found.map { try #require(try JSONSerialization.jsonObject(with: $0.value) as? [String: Any]) }
        }
        #expect(try detail() == nil)
        error.step = .init(operation: step, description: ["llb.customname": "fails"])
        error.step?.inputIDs = ["failure-1", ""]
        error.step?.mountIDs = ["failure-2", ""]
        let whole = try #require(try detail())
        #expect(whole["inputIDs"] as? [String] == ["failure-1", ""])
        #expect(whole["mountIDs"] as? [String] == ["failure-2", ""])
        #expect(whole["description"] as? [String: String] == ["llb.customname": "fails"])
        let exec = (whole["op"] as? [String: Any])?["exec"] as? [String: Any]
        #expect((exec?["meta"] as? [String: Any])?["args"] as? [String] == ["false"])

        error.step?.failedAction = 0
        #expect((try detail()?["file"] as? [String: Any])?["index"] as? String == "0")
        error.step?.unreadInput = 1
        let unread = try #require(try detail())
        #expect((unread["cache"] as? [String: Any])?["index"] as? String == "1")

        step.exec.meta.args.append(String(repeating: "x", count: 100_000))
        error.step = .init(operation: step)
        #expect(try detail() == nil)
    }

    @Test func `oversized details are dropped from an error that the client returned`() {
        let status = Google_Rpc_Status.with {
            $0.code = 2
            $0.message = "no"
            $0.details = [.with { $0.value = Data(count: 300_000) }, .with { $0.typeURL = "small" }]
        }
        let error = ErrorStatus.rpcError(for: ReturnedError(status: status))
        let kept = error.metadata[binaryValues: "grpc-status-details-bin"].first { _ in true }
            .flatMap { try? Google_Rpc_Status(serializedBytes: $0) }
        #expect(kept?.details.map(\.typeURL) == ["small"])
    }

    @Test func `session and cancellation errors have the codes that clients expect`() {
        #expect(ErrorStatus.rpcError(for: RPCError(code: .notFound, message: "x")).code == .unknown)
        #expect(ErrorStatus.rpcError(for: CancellationError()).code == .cancelled)
        var cancelled = BuildError("context canceled")
        cancelled.isCancelled = true
        #expect(ErrorStatus.rpcError(for: cancelled).code == .cancelled)
    }
}

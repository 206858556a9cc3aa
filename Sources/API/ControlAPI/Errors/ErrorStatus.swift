internal import ClusterModel
internal import Foundation
internal import FoundationEssentials
internal import GRPCCore
internal import GoFormats
internal import Interfaces
internal import LLB
internal import OCI
internal import Protos
internal import SwiftProtobuf

/// Encodes a build error for BuildKit's clients: a status with JSON details, in trailers of bounded size.
///
/// Details are added as long as they fit. A large Dockerfile is reduced to the lines that clients show.
enum ErrorStatus {
    /// The limit of the encoded trailers; Go clients accept 16 MiB, and `HTTP2Limits` 1 MiB.
    static let trailerBytesMax = 256 << 10
    /// The longest message in UTF-8 bytes, each of which may take three bytes in a header.
    static let messageBytesMax = 32 << 10
    /// The number of lines that clients print around the failed ones.
    static let contextLines = 4
    private static let definitionBytesMax = 2 << 10

    static let vertexType = "github.com/moby/buildkit/errdefs.Vertex+json"
    static let sourceType = "github.com/moby/buildkit/errdefs.Source+json"
    static let exitType = "github.com/moby/buildkit/gatewayapi.ExitMessage+json"
    static let subrequestType = "github.com/moby/buildkit/errdefs.Subrequest+json"
    static let solveType = "github.com/moby/buildkit/errdefs.Solve+json"
    static let capabilityType = "github.com/moby/buildkit/errdefs.FrontendCap+json"
    /// Marks a build that `peerbuild cancel` ended; other clients ignore it.
    static let cancelType = Peerbuild_V1_CancelRequest.protoMessageName
    static let materialsType = "github.com/moby/buildkit/errdefs.ProvenanceMaterialsIncomplete+json"
    static let decisionType = "github.com/moby/buildkit/policysession.DecisionResponse+json"

    /// Returns the status for a build's error.
    static func status(of error: any Error) -> Google_Rpc_Status {
        switch error {
        case let error as ReturnedError: error.status
        case let error as BuildError: status(of: error)
        case is CancellationError: status(code: .cancelled, BuildError.cancelledMessage)
        // Failed builds have the code `Unknown`. Clients print the name of any other code, and act on some.
        case let error as RPCError: status(code: .unknown, error.message)
        default: status(code: .unknown, "\(error)")
        }
    }

    /// Returns the error that carries a status in an RPC's trailers, truncated to fit.
    static func rpcError(_ status: Google_Rpc_Status) -> RPCError {
        var status = status
        status.message = cut(status.message)
        var remainingBytes = detailBytesMax(besideMessage: status.message)
        let offered = status.details
        status.details = []
        remainingBytes -= bytes(of: status)
        for detail in offered {
            // Each detail is preceded by a tag and a length.
            let bytes = bytes(of: detail) + 6
            guard bytes <= remainingBytes else { continue }
            remainingBytes -= bytes
            status.details.append(detail)
        }
        let code = Status.Code(rawValue: Int(status.code)).flatMap { RPCError.Code($0) } ?? .unknown
        var metadata = Metadata()
        if !status.details.isEmpty, let bytes: [UInt8] = try? status.serializedBytes() {
            metadata.addBinary(bytes, forKey: "grpc-status-details-bin")
        }
        return RPCError(code: code, message: status.message, metadata: metadata)
    }

    static func rpcError(for error: any Error) -> RPCError { rpcError(status(of: error)) }

    /// Runs `body`, and throws its error in the form that clients expect of a failed build.
    static func translated<Value>(_ body: () async throws -> Value) async throws(RPCError) -> Value {
        do { return try await body() } catch { throw rpcError(for: error) }
    }

    private static func status(of error: BuildError) -> Google_Rpc_Status {
        var status = status(code: error.isCancelled ? .cancelled : .unknown, error.message)
        if error.isCancelledByCommand { status.details.append(.with { $0.typeURL = cancelType }) }
        if let exitCode = error.exitCode {
            status.details.append(detail(exitType, ["Code": UInt32(bitPattern: exitCode)]))
        }
        if let vertex = error.vertex {
            status.details.append(detail(vertexType, ["digest": vertex.description]))
        }
        switch error.missing {
        case .subrequest(let name): status.details.append(detail(subrequestType, ["name": name]))
        case .frontendCapability(let name): status.details.append(detail(capabilityType, ["name": name]))
        case .frontendImage, nil: break
        }
        if !error.denyMessages.isEmpty {
            let messages = error.denyMessages.map { JSONValue(["message": $0]) }
            status.details.append(detail(decisionType, ["action": "DENY", "denyMessages": messages]))
        }
        if !error.incompleteMaterials.isEmpty {
            let entries = error.incompleteMaterials.map {
                JSONValue(["op": $0.op ?? "", "method": $0.method ?? "", "uri": $0.uri ?? "", "reason": $0.reason])
            }
            status.details.append(detail(materialsType, ["incomplete": entries]))
        }
        // Clients nest them: the first one here is the innermost, which they show first.
        for source in error.sources.reversed() { status.details.append(sourceDetail(source)) }
        if let step = error.step.flatMap(FailedStepDetail.json) {
            status.details.append(Google_Protobuf_Any(typeURL: solveType, value: step))
        }
        return status
    }

    private static func status(code: RPCError.Code, _ message: String) -> Google_Rpc_Status {
        .with {
            $0.code = Int32(code.rawValue)
            $0.message = message
        }
    }

    /// By BuildKit's convention, the type URL has no host and the value is JSON with the field names of Go's type.
    private static func detail(_ type: String, _ fields: JSONValue.Fields) -> Google_Protobuf_Any {
        let encoder = JSONEncoder()
        encoder.outputFormatting = [.sortedKeys, .withoutEscapingSlashes]
        // Cannot fail for the detail types in this file.
        return Google_Protobuf_Any(typeURL: type, value: (try? encoder.encode(JSONValue(fields))) ?? Data("{}".utf8))
    }

    private static func sourceDetail(_ source: BuildError.SourceLocation) -> Google_Protobuf_Any {
        let lines = source.ranges.flatMap { [$0.start.line, $0.end.line] }
        let excerpt = SourceExcerpt.of(
            source.info.data, first: Int(lines.min() ?? 0), last: Int(lines.max() ?? 0), context: contextLines)
        let info = JSONValue([
            "filename": source.info.filename, "data": excerpt.base64EncodedString(), "language": source.info.language,
            "definition": source.info.hasDefinition ? json(source.info.definition) : nil,
        ])
        let ranges = source.ranges.map { JSONValue(["start": json($0.start), "end": json($0.end)]) }
        return detail(sourceType, ["info": info, "ranges": ranges])
    }

    /// The definition with which a client can fetch the file again, without vertex metadata; nil if it is large.
    private static func json(_ definition: Pb_Definition) -> JSONValue? {
        guard definition.def.reduce(0, { $0 + $1.count }) <= definitionBytesMax else { return nil }
        return JSONValue(["def": definition.def.map { $0.base64EncodedString() }])
    }

    private static func json(_ position: Pb_Position) -> JSONValue {
        JSONValue(["line": position.line, "character": position.character == 0 ? nil : position.character])
    }

    private static func bytes(of message: some SwiftProtobuf.Message) -> Int {
        let bytes: [UInt8]? = try? message.serializedBytes()
        // A message that cannot be serialised never fits.
        return bytes?.count ?? trailerBytesMax
    }

    private static func cut(_ message: String) -> String {
        guard message.utf8.count > messageBytesMax else { return message }
        let mark = " [...] "
        let half = (messageBytesMax - mark.utf8.count) / 2
        return String(decoding: message.utf8.prefix(half), as: UTF8.self) + mark
            + String(decoding: message.utf8.suffix(half), as: UTF8.self)
    }

    /// The largest serialised status whose base64 form fits next to the percent-encoded message.
    private static func detailBytesMax(besideMessage message: String) -> Int {
        let encoded = message.utf8.reduce(0) { $0 + ((0x20...0x7E).contains($1) && $1 != 0x25 ? 1 : 3) }
        return (trailerBytesMax - encoded) / 4 * 3
    }
}

/// An error that a client sent with `Return`.
///
/// Its `Solve` fails with it unchanged.
struct ReturnedError: Error {
    var status: Google_Rpc_Status
}

/// `errdefs.Solve`: the failed operation, with the ids of its input and output snapshots, which debuggers mount in
/// containers.
enum FailedStepDetail {
    /// The largest operation that is sent; one that creates a file includes its content.
    private static let operationBytesMax = 32 << 10

    /// The detail in protobuf's JSON form; nil when the op is too large.
    static func json(_ step: BuildError.FailedStep) -> Data? {
        let bytes: [UInt8]? = try? step.operation.serializedBytes()
        guard let bytes, bytes.count <= operationBytesMax, let text = try? step.operation.jsonUTF8Data(),
            let operation = try? JSONSerialization.jsonObject(with: text)
        else { return nil }
        var detail: [String: Any] = [
            "op": operation, "inputIDs": step.inputIDs, "mountIDs": step.mountIDs, "description": step.description,
        ]
        // Protobuf's JSON form encodes 64-bit numbers as strings.
        if let input = step.unreadInput {
            detail["cache"] = ["index": String(input)]
        } else if let action = step.failedAction {
            detail["file"] = ["index": String(action)]
        }
        return try? JSONSerialization.data(withJSONObject: detail, options: [.sortedKeys, .withoutEscapingSlashes])
    }
}

/// Reduces a source file to the lines that an error message shows, keeping the line numbers.
enum SourceExcerpt {
    /// Longer lines are truncated to this many bytes.
    static let lineBytesMax = 256
    /// Files up to this size are sent whole.
    static let wholeBytesMax = 2 << 10

    /// Keeps the lines `first...last` (1-based) with `context` lines around them.
    ///
    /// Earlier lines are blanked and later ones dropped.
    static func of(_ data: Data, first: Int, last: Int, context: Int) -> Data {
        guard data.count > wholeBytesMax else { return data }
        var excerpt = Data()
        var number = 0
        var start = data.startIndex
        while start <= data.endIndex {
            let line = data[start...].prefix { $0 != UInt8(ascii: "\n") }
            start += line.count + 1
            number += 1
            if number > last + context { break }
            if number > 1 { excerpt.append(UInt8(ascii: "\n")) }
            if number >= first - context { excerpt.append(line.prefix(lineBytesMax)) }
        }
        return excerpt
    }
}

extension Google_Protobuf_Any {
    init(typeURL: String, value: Data) {
        self.init()
        self.typeURL = typeURL
        self.value = value
    }
}

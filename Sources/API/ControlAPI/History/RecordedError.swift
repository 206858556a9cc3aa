internal import Foundation
internal import GoFormats
internal import Interfaces
internal import LLB
internal import OCI
internal import Protos
internal import SwiftProtobuf

/// A build's error as its record stores it: without credentials, and with the source locations as a stack trace, which
/// clients print for debugging.
enum RecordedError {
    static let mediaType = "application/vnd.googleapis.google.rpc.status+proto"
    private static let stackType = "github.com/moby/buildkit/stack.Stack+json"

    static func status(of error: any Error) -> Google_Rpc_Status {
        var status = ErrorStatus.status(of: error)
        status.message = URLCredentials.masked(in: status.message)
        // The failed operation has the values of build arguments, and only serves the debugger of a running build.
        status.details = status.details.filter { $0.typeURL != ErrorStatus.solveType }.map(withoutCredentials)
        guard let error = error as? BuildError else { return status }
        let name: String = URLCredentials.masked(
            in: error.step?.description["llb.customname"] ?? error.vertex?.description ?? "build")
        let frames = error.sources.map {
            JSONValue(["Name": name, "File": $0.info.filename, "Line": $0.ranges.first?.start.line ?? Int32(0)])
        }
        let command: [String] = ["peerbuild"]
        let trace: JSONValue = JSONValue(["frames": frames, "cmdline": command])
        guard !frames.isEmpty, let stack = try? JSONEncoder().encode(trace) else { return status }
        status.details.append(Google_Protobuf_Any(typeURL: stackType, value: stack))
        return status
    }

    /// Removes the definition that fetches a source file if it has credentials, as that of a Git context may.
    private static func withoutCredentials(_ detail: Google_Protobuf_Any) -> Google_Protobuf_Any {
        guard detail.typeURL == ErrorStatus.sourceType, let source = JSONValue(parsing: [UInt8](detail.value)),
            let info = source["info"], let operations = info["definition"]?["def"]?.elements
        else { return detail }
        let texts: [String] = operations.map {
            String(decoding: Data(base64Encoded: $0.string ?? "") ?? Data(), as: UTF8.self)
        }
        guard texts.contains(where: { URLCredentials.masked(in: $0) != $0 }) else { return detail }
        let kept: JSONValue = .object(info.members.filter { $0.name != "definition" })
        let members: JSONValue = .object(source.members.map { $0.name == "info" ? .init($0.name, kept) : $0 })
        return Google_Protobuf_Any(typeURL: detail.typeURL, value: Data(members.text.utf8))
    }
}

internal import Protos
internal import Foundation
internal import LLB
internal import OCI
internal import Interfaces
internal import SwiftProtobuf

/// Why a build failed, as its record keeps it: with all details, and with the places in its sources as a stack, which clients
/// print for debugging.
enum RecordedError {
    /// The name as BuildKit spells it.
    static let mediaType = "application/vnd.googeapis.google.rpc.status+proto"
    private static let stackType = "github.com/moby/buildkit/stack.Stack+json"

    // swift-format-ignore: AlwaysUseLowerCamelCase
    private struct Frame: Encodable {
        var Name: String
        var File: String
        var Line: Int32
    }

    private struct Stack: Encodable {
        var frames: [Frame]
        var cmdline = ["peerbuild"]
    }

    static func status(of error: any Error) -> Google_Rpc_Status {
        var status = BuildFailure.status(of: error)
        guard let error = error as? BuildError else { return status }
        let name = error.step?.description["llb.customname"] ?? error.vertex?.description ?? "build"
        let frames = error.sources.map {
            Frame(Name: name, File: $0.info.filename, Line: $0.ranges.first?.start.line ?? 0)
        }
        guard !frames.isEmpty, let stack = try? JSONEncoder().encode(Stack(frames: frames)) else { return status }
        status.details.append(
            .with {
                $0.typeURL = stackType
                $0.value = stack
            })
        return status
    }
}

internal import Foundation
internal import LLB
internal import Interfaces
internal import SwiftProtobuf

/// `errdefs.Solve`: the op that failed, by which debuggers find their place in the build, with ids of the trees that it was
/// given and left behind, which they mount in containers.
enum FailedStepDetail {
    /// Largest op that is sent: one that makes a file has all of it.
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
        // Numbers of 64 bits are texts in this form.
        if let input = step.unreadInput {
            detail["cache"] = ["index": String(input)]
        } else if let action = step.failedAction {
            detail["file"] = ["index": String(action)]
        }
        return try? JSONSerialization.data(withJSONObject: detail, options: [.sortedKeys, .withoutEscapingSlashes])
    }
}

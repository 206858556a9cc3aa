internal import Foundation
internal import GoFormats
internal import Protos
internal import SwiftProtobuf

/// `--progress rawjson`: one BuildKit `SolveStatus` per line.
package struct JSONProgress: ProgressPrinter {
    package init() {}
    package func tick(at now: Int64) -> String { "" }
    package func end(at now: Int64) -> String { "" }

    package func text(for update: ProgressUpdate) -> String {
        let message = JSONValue(omittingEmpty: [
            "vertexes": update.vertexes.map(Self.json), "statuses": update.statuses.map(Self.json),
            "logs": update.logs.map(Self.json), "warnings": update.warnings.map(Self.json),
        ])
        return (try? message.jsonLine() + "\n") ?? ""
    }

    private static func json(_ vertex: ProgressUpdate.Vertex) -> JSONValue {
        JSONValue([
            "digest": vertex.digest, "name": vertex.name, "started": vertex.startTime.map(time),
            "completed": vertex.endTime.map(time),
        ]) + JSONValue(omittingEmpty: ["inputs": vertex.inputs, "cached": vertex.cached, "error": vertex.error])
    }

    private static func json(_ status: ProgressUpdate.Status) -> JSONValue {
        JSONValue([
            "id": status.id, "vertex": status.vertex, "current": status.current,
            "timestamp": time(status.timestamp.nanosecondsSince1970), "started": status.startTime.map(time),
            "completed": status.endTime.map(time),
        ]) + JSONValue(omittingEmpty: ["name": status.name, "total": status.total])
    }

    private static func json(_ log: ProgressUpdate.Log) -> JSONValue {
        JSONValue([
            "vertex": log.vertex, "stream": log.stream, "data": log.msg.base64EncodedString(),
            "timestamp": time(log.timestamp.nanosecondsSince1970),
        ])
    }

    private static func json(_ warning: ProgressUpdate.Warning) -> JSONValue {
        JSONValue([
            "vertex": warning.vertex, "level": warning.level, "short": warning.short.base64EncodedString(),
            "detail": warning.detail.map { $0.base64EncodedString() },
        ]) + JSONValue(omittingEmpty: ["url": warning.url])
    }

    /// RFC 3339 in UTC with nanoseconds.
    private static func time(_ nanoseconds: Int64) -> String {
        Timestamp(unixNanoseconds: nanoseconds).rfc3339FixedWidth
    }
}

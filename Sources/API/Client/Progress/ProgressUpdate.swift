internal import Interfaces
package import Protos
internal import SwiftProtobuf

/// One message of the status stream.
package typealias ProgressUpdate = Moby_Buildkit_V1_StatusResponse

extension ProgressUpdate {
    typealias Vertex = Moby_Buildkit_V1_Vertex
    typealias Status = Moby_Buildkit_V1_VertexStatus
    typealias Log = Moby_Buildkit_V1_VertexLog
    typealias Warning = Moby_Buildkit_V1_VertexWarning

    /// The update without the statuses that only failover reads.
    var displayed: ProgressUpdate {
        var update = self
        update.statuses.removeAll { $0.name == StepAttempt.statusName }
        return update
    }

    /// Merges a later update.
    ///
    /// Its vertices and statuses replace earlier ones with the same ID.
    mutating func append(_ later: ProgressUpdate) {
        for vertex in later.vertexes { vertexes.upsert(vertex) { $0.digest == vertex.digest } }
        for status in later.statuses { statuses.upsert(status) { $0.vertex == status.vertex && $0.id == status.id } }
        logs += later.logs
        warnings += later.warnings
    }
}

extension Moby_Buildkit_V1_Vertex {
    /// Nanoseconds since 1970; nil until then.
    var startTime: Int64? { hasStarted ? started.nanosecondsSince1970 : nil }
    var endTime: Int64? { hasCompleted ? completed.nanosecondsSince1970 : nil }
}

extension Moby_Buildkit_V1_VertexStatus {
    /// Nanoseconds since 1970; nil until then.
    var startTime: Int64? { hasStarted ? started.nanosecondsSince1970 : nil }
    var endTime: Int64? { hasCompleted ? completed.nanosecondsSince1970 : nil }
}

extension Google_Protobuf_Timestamp {
    var nanosecondsSince1970: Int64 { seconds &* 1_000_000_000 &+ Int64(nanos) }
}

extension Array {
    /// Replaces the first element that matches, or else appends the new one.
    mutating func upsert(_ element: Element, where matches: (Element) -> Bool) {
        if let index = firstIndex(where: matches) { self[index] = element } else { append(element) }
    }
}

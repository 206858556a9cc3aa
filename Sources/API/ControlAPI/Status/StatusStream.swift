internal import FoundationEssentials
internal import Interfaces
internal import OCI
internal import Protos
internal import Tasks

/// Streams a build's events as BuildKit's status messages, in batches.
enum StatusStream {
    /// The number of events buffered for the client; further ones wait in the build's bounded event log.
    private static let waitingMax = 1024
    /// The time for a batch to fill; clients redraw about ten times per second.
    private static let batchInterval = Duration.milliseconds(20)

    /// Passes the events to `send` in batches, and finally cancels the vertices that have not completed.
    static func write(_ events: AsyncStream<BuildEvent>, send: ([BuildEvent]) async throws -> Void) async throws {
        let queue = BoundedChannel<BuildEvent>(capacity: waitingMax)
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask {
                for await event in events { try await queue.send(event) }
                queue.finish()
            }
            var open = OpenVertices()
            while let events = try await queue.takeAll() {
                for event in events { open.observe(event) }
                try await send(events)
                // The end of the build does not wait for a batch to fill.
                _ = try await withTimeout(batchInterval) { try await queue.waitForEnd() }
            }
            // Clients would show a vertex without an end as running forever.
            let ends = open.cancelled(at: UnixTime.now())
            try await send(ends)
            try await group.waitForAll()
        }
    }
}

/// Packs events into as few status messages as possible.
enum StatusBatch {
    /// The most log bytes per message; clients accept 16 MiB, and BuildKit itself sends at most 1 MiB.
    static let logBytesMax = 1 << 20

    /// Returns the messages for `events`, in order.
    ///
    /// A status that a later one in the batch replaces is omitted. All vertex states are kept, because a restart after
    /// a completion is a separate interval.
    static func messages(of events: [BuildEvent]) -> [Moby_Buildkit_V1_StatusResponse] {
        var messages: [Moby_Buildkit_V1_StatusResponse] = []
        var message = Moby_Buildkit_V1_StatusResponse()
        var logBytes = 0
        var places: [StatusKey: Int] = [:]
        func flush() {
            guard message != Moby_Buildkit_V1_StatusResponse() else { return }
            messages.append(message)
            message = .init()
            logBytes = 0
            places = [:]
        }
        for event in events {
            switch event {
            case .vertex(let vertex): message.vertexes.append(StatusMessage.vertex(vertex))
            case .warning(let warning): message.warnings.append(StatusMessage.warning(warning))
            case .status(let status):
                let key = StatusKey(vertex: status.vertex, id: status.id)
                if let place = places[key] {
                    message.statuses[place] = StatusMessage.status(status)
                } else {
                    places[key] = message.statuses.count
                    message.statuses.append(StatusMessage.status(status))
                }
            case .log(let log):
                var rest = log.bytes[...]
                while !rest.isEmpty {
                    if logBytes >= logBytesMax { flush() }
                    let piece = rest.prefix(logBytesMax - logBytes)
                    message.logs.append(StatusMessage.log(log, piece))
                    logBytes += piece.count
                    rest = rest.dropFirst(piece.count)
                }
            }
        }
        flush()
        return messages
    }

    private struct StatusKey: Hashable {
        var vertex: Digest
        var id: String
    }
}

/// The vertices that have started and not completed, in the order of their start.
struct OpenVertices {
    private var order: [Digest] = []
    private var open: [Digest: VertexProgress] = [:]

    mutating func observe(_ event: BuildEvent) {
        guard case .vertex(let vertex) = event else { return }
        if vertex.started != nil, vertex.completed == nil {
            if open.updateValue(vertex, forKey: vertex.digest) == nil { order.append(vertex.digest) }
        } else if open.removeValue(forKey: vertex.digest) != nil {
            order.removeAll { $0 == vertex.digest }
        }
    }

    /// The events that mark each of them as cancelled.
    func cancelled(at time: Int64) -> [BuildEvent] {
        order.compactMap { digest in
            guard var vertex = open[digest] else { return nil }
            vertex.completed = max(time, vertex.started ?? time)
            vertex.error = BuildError.cancelledMessage
            return .vertex(vertex)
        }
    }
}

internal import Protos
internal import FoundationEssentials
internal import GRPCCore
internal import Interfaces
internal import Tasks

/// Writes a build's events as BuildKit's status messages: in batches, when events come faster than the client reads.
enum StatusStream {
    /// Events that may wait for the client; the build's own log bounds what waits behind them.
    private static let waitingMax = 1024
    /// Time that a batch is given to fill; clients draw about ten times a second.
    private static let batching = Duration.milliseconds(20)

    static func write(
        _ events: AsyncStream<BuildEvent>, to writer: RPCWriter<Moby_Buildkit_V1_StatusResponse>
    ) async throws {
        try await write(events) { batch in
            for message in StatusBatch.messages(of: batch) { try await writer.write(message) }
        }
    }

    /// Gives the events to `send` in batches, and at last the ends of vertices that have none.
    static func write(_ events: AsyncStream<BuildEvent>, send: ([BuildEvent]) async throws -> Void) async throws {
        let queue = BoundedChannel<BuildEvent>(capacity: waitingMax)
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask {
                for await event in events { try await queue.send(event) }
                queue.finish()
            }
            var open = OpenVertices()
            while let events = try await queue.takeAll() {
                for event in events { open.note(event) }
                try await send(events)
                // The end of the build does not wait for a batch to fill.
                _ = try await withTimeLimit(batching) { try await queue.waitForEnd() }
            }
            // Clients show a vertex without an end as running for ever.
            let ends = open.cancelled(at: UnixTime.now())
            try await send(ends)
            try await group.waitForAll()
        }
    }
}

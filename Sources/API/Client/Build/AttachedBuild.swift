internal import GRPCCore
package import Interfaces
internal import Protos
internal import SwiftProtobuf
internal import Synchronization

/// A build on any node of the cluster, identified by its reference.
package struct AttachedBuild: Sendable {
    private let reference: String

    package init(reference: String) { self.reference = reference }

    /// Streams the build's progress from its start, and fails over to the next address if a node dies.
    ///
    /// `notice` receives messages for the user. Cancelling the task does not cancel the build.
    ///
    /// - Returns: the digests of the exported images.
    /// - Throws: `SolveError` if the build failed or was cancelled, `CallError` if no node knows its result, or
    ///   `UnreachableError`.
    package func follow(
        atAnyOf addresses: [APIAddress], tls: NodeConnection.TLS?, notice: @escaping @Sendable (String) -> Void,
        report: @escaping @Sendable (ProgressUpdate) async -> Void
    ) async throws -> [String] {
        let wasRunning = Atomic(false)
        let end = try await ClientBuild.withFailover(at: addresses, tls: tls) { address, _ in
            notice("the node at \(address) is unreachable; failing over to the next node")
        } _: { connection in
            let request = Peerbuild_V1_AttachRequest.with {
                $0.ref = reference
                $0.wasRunning = wasRunning.load(ordering: .relaxed)
            }
            return try await connection.call("attach") { connection, _ in
                try await Self.events(of: request, on: connection) { event in
                    wasRunning.store(true, ordering: .relaxed)
                    if case .notice(let text) = event.event { return notice(text) }
                    await report(event.status.displayed)
                }
            }
        }
        guard !end.hasError else { throw SolveError(RPCError(end.error)) }
        return end.images
    }

    /// Streams the build's progress from its start to its end, whatever its result.
    package func log(
        at connection: NodeConnection, notice: @escaping @Sendable (String) -> Void,
        report: @escaping @Sendable (ProgressUpdate) async -> Void
    ) async throws {
        _ = try await connection.call("history logs") { connection, _ in
            try await Self.events(of: .with { $0.ref = reference }, on: connection) { event in
                if case .notice(let text) = event.event { return notice(text) }
                await report(event.status.displayed)
            }
        }
    }

    private static func events(
        of request: Peerbuild_V1_AttachRequest, on connection: NodeConnection,
        _ show: @escaping @Sendable (Peerbuild_V1_AttachEvent) async -> Void
    ) async throws -> Peerbuild_V1_AttachEvent.End {
        do {
            return try await connection.builds.attach(request, options: NodeConnection.options) { response in
                for try await event in response.messages {
                    if case .end(let end) = event.event { return end }
                    await show(event)
                }
                throw RPCError(code: .unavailable, message: "the node closed the stream without the build's result")
            }
        } catch let error as RPCError where error.code == .unavailable {
            throw UnreachableError(at: connection.address, reason: error.message)
        }
    }
}

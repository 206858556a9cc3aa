internal import GRPCCore
internal import GRPCTransport
internal import Tasks

/// The time for which one node has all calls of a client's connection.
final class ProxyAttempt: Sendable {
    /// The call has failed with its node, and can be repeated in the next attempt.
    struct Lost: Error {}

    let id = ClientBuild.randomID()
    let connection: NodeConnection
    let hasOtherNodes: Bool
    let migration: BuildMigration
    /// Fails when a call has found that the node is lost or refuses it.
    let failure = Promise<Void>()
    /// Has a sentence about the cause, before the next attempt begins.
    let end = Promise<String>()

    init(on connection: NodeConnection, hasOtherNodes: Bool, migration: BuildMigration) {
        self.connection = connection
        self.hasOtherNodes = hasOtherNodes
        self.migration = migration
    }

    /// Runs a call, and tells the failure of the node from that of the call.
    ///
    /// A call that `starts` a build or a session is refused by a node that still has the one of an earlier attempt.
    ///
    /// - Throws: `Lost` once the attempt has ended, or the error of `call`.
    func run<Value: Sendable>(starts: Bool = false, _ call: () async throws -> Value) async throws -> Value {
        do { return try await call() } catch let error as RPCError {
            try Task.checkCancellation()
            let cause = SolveError(error)
            guard !cause.isCancelledByCommand else { throw error }
            let isRefused = cause.isConnectionLost || starts && cause.isReferenceInUse
            if !isRefused, end.outcome == nil, !migration.hasBegun, await connection.checkHealth() != .closed {
                throw error
            }
            try Task.checkCancellation()
            failure.fail(cause)
            _ = try await end.value
            throw Lost()
        }
    }

    /// Runs `work`, and cancels it and throws `Lost` if the attempt ends first.
    func unlessLost(_ work: @escaping @Sendable () async throws -> Void) async throws {
        try await firstToEnd(work) {
            _ = try await self.end.value
            throw Lost()
        }
    }

    /// Makes a call with one request message, and returns the trailers.
    func call(
        _ method: MethodDescriptor, _ metadata: Metadata, _ request: [UInt8], starts: Bool = false,
        head: (Metadata) throws -> Void = { _ in }, messages: ([[UInt8]]) async throws -> Void
    ) async throws -> Metadata {
        try await run(starts: starts) {
            try await connection.transport.withBulkCall(method, metadata: metadata) { call in
                await call.request(request)
                return try await call.readResponse(head: head, messages: messages)
            }
        }
    }

    /// Makes a unary call, and returns the response.
    func unary(
        _ method: MethodDescriptor, _ metadata: Metadata, _ request: [UInt8], starts: Bool = false
    ) async throws -> [UInt8] {
        var response: [UInt8] = []
        _ = try await call(method, metadata, request, starts: starts) { response = $0.last ?? [] }
        return response
    }
}

extension RPCError {
    /// Creates the error of a build that cannot fail over; clients show the message of this code as it is.
    init(proxy message: String) { self.init(code: .unknown, message: "peerbuild connect: " + message) }
}

extension RelayedCall {
    func header(_ name: String) -> String? { metadata[stringValues: name].first { _ in true } }

    /// Returns the message of a request that is not a stream.
    func request() async throws -> [UInt8] {
        guard let message = try await receive()?.first else {
            throw RPCError(code: .invalidArgument, message: "\(method) needs a request message")
        }
        return message
    }
}

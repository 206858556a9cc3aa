package import ClusterModel
package import SwiftProtobuf
internal import Tasks

extension PeerStream {
    /// Sends one message of at most `PeerStreamLimits.messageBytesMax` bytes.
    package func send(_ message: some Message) async throws {
        let bytes: [UInt8] = try message.serializedBytes()
        try await send(bytes)
    }

    /// Receives the next message; throws `PeerCallError.ended` if the peer finished the stream instead.
    package func receiveBytes() async throws -> [UInt8] {
        guard let bytes = try await receive() else { throw PeerCallError.ended }
        return bytes
    }

    /// Receives the next message, or throws `PeerCallError.idle` after `timeout`.
    package func receiveBytes(timeout: Duration) async throws -> [UInt8] {
        try await withTimeout(timeout, orThrow: PeerCallError.idle(timeout)) { try await self.receiveBytes() }
    }

    /// Like `receiveBytes()`, for a protobuf message.
    package func receive<M: Message>(_ type: M.Type) async throws -> M { try M(serializedBytes: await receiveBytes()) }

    /// Like `receiveBytes(timeout:)`, for a protobuf message.
    package func receive<M: Message>(_ type: M.Type, timeout: Duration) async throws -> M {
        try M(serializedBytes: await receiveBytes(timeout: timeout))
    }

    /// Runs `body`, and resets the stream when it ends or the task is cancelled.
    package func use<Value>(_ body: (any PeerStream) async throws -> Value) async throws -> Value {
        try await withTaskCancellationHandler {
            defer { reset() }
            return try await body(self)
        } onCancel: {
            reset()
        }
    }

    /// Sends one message that is not protobuf, returns the reply and resets the stream.
    func exchange(_ message: [UInt8]) async throws -> [UInt8] {
        try await use { stream in
            try await stream.send(message)
            await stream.finish()
            return try await stream.receiveBytes()
        }
    }
}

/// The failure of a call to or from a peer.
package enum PeerCallError: Error, CustomStringConvertible {
    case ended
    case malformed(String)
    case unknownPeer(PeerID)
    case timedOut(PeerService, PeerID)
    case idle(Duration)
    /// The peer's process does not even answer pings.
    case silent

    package var description: String {
        switch self {
        case .ended: "the peer ended the call without an answer"
        case .malformed(let what): "the peer sent \(what)"
        case .unknownPeer(let peer): "node \(peer) is not in the cluster"
        case .timedOut(let service, let peer): "node \(peer) did not answer \"\(service.name)\" in time"
        case .silent: "it does not answer; it may be frozen, overloaded or unreachable"
        case .idle(let timeout): "the peer sent nothing for \(timeout.components.seconds) s"
        }
    }
}

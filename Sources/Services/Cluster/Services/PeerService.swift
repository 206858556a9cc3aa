package import ClusterModel
package import SwiftProtobuf

/// Describes a service that nodes call on each other.
///
/// One stream is one call.
///
/// See `docs/dev/extending/peer-service.md` for how to add one.
package struct PeerService: Hashable, Sendable {
    /// Identifies the service on the wire and in the link counters; it must not change once released.
    package let name: String
    /// The default priority of its streams on a shared link.
    package let priority: StreamPriority
    /// Whether a drain waits for running calls.
    ///
    /// Layer pulls do not count: they fail over to another holder.
    package let delaysDrain: Bool
    /// How its bulk streams wait behind the limit of served transfers.
    package let queuePolicy: QueuePolicy

    package init(
        _ name: String, priority: StreamPriority = .control, delaysDrain: Bool = false,
        queuePolicy: QueuePolicy = .silent
    ) {
        self.name = name
        self.priority = priority
        self.delaysDrain = delaysDrain
        self.queuePolicy = queuePolicy
    }
}

/// The services of a node with their handlers, by name.
package struct PeerServiceRegistry: Sendable {
    /// Serves one call.
    ///
    /// The server resets the stream if the handler throws.
    package typealias Handler = @Sendable (_ stream: any PeerStream, _ caller: PeerID) async throws -> Void

    private var entries: [String: (service: PeerService, handler: Handler)] = [:]

    package init() {}

    package subscript(name: String) -> (service: PeerService, handler: Handler)? { entries[name] }

    /// Registers a streaming handler, which reads the request and finishes the stream itself.
    package mutating func register(_ service: PeerService, _ handler: @escaping Handler) {
        precondition(entries[service.name] == nil, "the peer service \(service.name) is registered twice")
        entries[service.name] = (service, handler)
    }

    /// Registers a handler that maps one request to one response.
    package mutating func register<Request: Message, Response: Message>(
        unary service: PeerService, _ handler: @escaping @Sendable (Request, _ caller: PeerID) async throws -> Response
    ) {
        register(service) { stream, caller in
            try await stream.send(handler(stream.receive(Request.self), caller))
            await stream.finish()
        }
    }
}

package import ClusterModel
package import SwiftProtobuf
internal import Transfer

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

extension PeerService {
    // MARK: Membership

    /// Exchanges member tables (push/pull).
    package static let gossip = Self("gossip")
    /// Exchanges key rings.
    package static let keys = Self("keys")
    /// Exchanges full-size packets to test whether transfers work.
    package static let echo = Self("echo")

    // MARK: Scheduling and execution

    /// Reports a node's load and the bytes that it would have to fetch for a step.
    package static let offer = Self("offer")
    /// Fetches the inputs of a step that may run on the node.
    package static let inputs = Self("inputs")
    /// Stores and returns the run times of steps.
    package static let times = Self("times")
    /// Grants the right to execute a cache key.
    package static let claim = Self("claim")
    /// Grants the slots of a cache scope.
    package static let scopeSlots = Self("scopeSlots")
    /// Runs a step.
    package static let execute = Self("execute", delaysDrain: true)
    /// Forwards a step's requests to the client's session at the coordinator.
    package static let session = Self("session")

    // MARK: Cache

    /// Returns pages of cache-map digests.
    package static let digests = Self("digests")
    /// Returns the cache records of keys.
    package static let have = Self("have")
    /// Computes the content digest of a part of a snapshot.
    package static let content = Self("content")
    /// Protects layers from GC until the caller has fetched them.
    package static let lease = Self("lease")
    /// Asks a node to reconcile the results that both sides produced during a partition.
    package static let reconcile = Self("reunion")
    /// Replicates results.
    package static let copies = Self("copies")
    /// Finds and replicates cache mounts.
    package static let mounts = Self("mounts")
    /// Finds and replicates build contexts.
    package static let directories = Self("directories")

    // MARK: Transfers

    /// Sends a layer.
    package static let layer = Self(
        "layer", priority: .pull, queuePolicy: .keepalive(TransferMessage.waiting.encoded()))
    /// Reports that a holder sent wrong bytes; it replies after it has verified its copy.
    package static let corruption = Self("corruption")

    // MARK: Administration

    /// Drains, cordons or uncordons a node.
    package static let drain = Self("drain")
    /// Lists or prunes a node's cache.
    package static let usage = Self("usage")
    /// Queries and replicates build records.
    package static let history = Self("history")
    /// Streams a node's activity to another node's dashboard.
    package static let live = Self("live")
    /// Runs the checks of `peerbuild doctor`.
    package static let doctor = Self("doctor")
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

package import Cluster
package import ClusterModel
package import Gossip
package import Interfaces
internal import Solver
internal import SwiftProtobuf

extension PeerService {
    /// Lists or prunes a node's cache.
    package static let usage = Self("usage")
}

/// The client and server of the `usage` service, which lists and prunes the caches of other nodes.
package struct UsageService: NodeComponent {
    /// The timeout for the request and for the first response, both of which are sent at once.
    static let firstMessageTimeout = Duration.seconds(10)
    /// The maximum time between later messages.
    static let idleTimeout = Duration.seconds(30)
    /// The time between keepalive messages while a node scans a large disk or evicts many entries.
    private static let keepaliveInterval = Duration.seconds(5)
    /// The maximum number of records accepted from one node.
    private static let recordsMax = 1 << 20

    let dialer: any PeerDialer
    let disk: GarbageCollector
    let cache: any LocalCache

    package init(dialer: any PeerDialer, disk: GarbageCollector, cache: any LocalCache) {
        self.dialer = dialer
        self.disk = disk
        self.cache = cache
    }

    // MARK: Server

    package func register(in services: inout PeerServiceRegistry) {
        services.register(.usage) { stream, _ in try await serve(stream) }
    }

    /// Serves a peer's request.
    ///
    /// If the peer disconnects, a prune stops and the remaining entries are kept.
    package func serve(_ stream: any PeerStream) async throws {
        let request = try PeerMessage.usage(
            await stream.receive(Peerbuild_Peer_V1_UsageRequest.self, timeout: Self.firstMessageTimeout))
        try await stream.send(Peerbuild_Peer_V1_UsageEvent.with { $0.working = true })
        try await withThrowingTaskGroup(of: Void.self) { group in
            defer { group.cancelAll() }
            group.addTask { try await stream.send(await respond(request, on: stream)) }
            group.addTask {
                while true {
                    try await Task.sleep(for: Self.keepaliveInterval)
                    try await stream.send(Peerbuild_Peer_V1_UsageEvent.with { $0.working = true })
                }
            }
            group.addTask {
                while try await stream.receive() != nil {}
                throw CancellationError()
            }
            // The other tasks only end when the stream does.
            try await group.next()
        }
        await stream.finish()
    }

    /// Sends the records, and returns the final event.
    private func respond(_ request: UsageRequest, on stream: any PeerStream) async -> Peerbuild_Peer_V1_UsageEvent {
        do {
            let bytes = try await disk.handle(request, in: cache) { usage in
                try await stream.send(Peerbuild_Peer_V1_UsageEvent.with { $0.record = PeerMessage.record(usage) })
            }
            return .with {
                $0.done.freeBytes = bytes.free
                $0.done.diskBytes = bytes.total
            }
        } catch {
            return .with { $0.failed = "\(error)" }
        }
    }

    // MARK: Client

    /// Queries a member, which may be this node, and reports its events.
    ///
    /// A failure is reported as an event too.
    ///
    /// - Throws: the errors of `onEvent`.
    package func query(
        _ member: Member, _ request: UsageRequest, onEvent: @escaping @Sendable (UsageEvent) async throws -> Void
    ) async throws {
        let event: UsageEvent
        do {
            if member.id == dialer.selfID {
                event = .done(try await disk.handle(request, in: cache) { try await onEvent(.record($0)) })
            } else {
                event = .done(try await call(member, request) { try await onEvent(.record($0)) })
            }
        } catch {
            // If the error came from `onEvent`, the call below throws it again.
            event = .failed("\(error)")
        }
        try await onEvent(event)
    }

    private func call(
        _ member: Member, _ request: UsageRequest, onEvent: @escaping @Sendable (CacheUsage) async throws -> Void
    ) async throws -> DiskBytes {
        let (peer, timeout) = (member.id, PeerClient.commandSilenceTimeout)
        let stream = try await dialer.whileResponsive(peer, timeout: timeout) { try await begin(request, at: peer) }
        // A prune that has begun is not stopped for a pause of its node.
        if case .prune = request { return try await receive(from: stream, onEvent: onEvent) }
        return try await dialer.whileResponsive(peer, timeout: timeout) {
            try await receive(from: stream, onEvent: onEvent)
        }
    }

    /// Sends the request, and returns its stream when the peer has begun to work on it.
    private func begin(_ request: UsageRequest, at peer: PeerID) async throws -> any PeerStream {
        let stream = try await dialer.open(.usage, to: peer)
        do {
            try await stream.send(PeerMessage.usage(request))
            _ = try await stream.receive(Peerbuild_Peer_V1_UsageEvent.self, timeout: Self.firstMessageTimeout)
            return stream
        } catch {
            stream.reset()
            throw error
        }
    }

    private func receive(
        from stream: any PeerStream, onEvent: (CacheUsage) async throws -> Void
    ) async throws -> DiskBytes {
        try await stream.use { stream in
            var count = 0
            while true {
                switch try await stream.receive(Peerbuild_Peer_V1_UsageEvent.self, timeout: Self.idleTimeout).event {
                case .working: break
                case .record(let record):
                    count += 1
                    guard count <= Self.recordsMax else {
                        throw PeerCallError.malformed("more than \(count - 1) usage records")
                    }
                    try await onEvent(PeerMessage.usage(record))
                case .done(let done): return DiskBytes(free: max(0, done.freeBytes), total: max(0, done.diskBytes))
                case .failed(let reason): throw VertexFailure(reason)
                case nil: throw PeerCallError.malformed("a response of an unknown type")
                }
            }
        }
    }
}

/// The wire form of disk usage requests and records.
extension PeerMessage {
    /// Descriptions are truncated, because a step's description may be a whole script.
    private static let textCharactersMax = 4_096

    static func usage(_ request: UsageRequest) -> Peerbuild_Peer_V1_UsageRequest {
        .with {
            $0.scope = request.scope.path
            switch request {
            case .list(let filters, _): $0.filters = filters
            case .prune(let policy):
                $0.filters = policy.filters
                $0.prune.all = policy.includesAll
                $0.prune.keepDuration = policy.keepDuration
                $0.prune.reservedBytes = policy.reservedBytes
                $0.prune.bytesMax = policy.bytesMax
                $0.prune.freeBytesMin = policy.freeBytesMin
            }
        }
    }

    static func usage(_ message: Peerbuild_Peer_V1_UsageRequest) throws -> UsageRequest {
        let selected = try scope(message.scope)
        guard message.hasPrune else { return .list(filters: message.filters, scope: selected) }
        let prune = message.prune
        var policy = GCPolicy(
            filters: message.filters, includesAll: prune.all, keepDuration: max(0, prune.keepDuration),
            reservedBytes: prune.reservedBytes, bytesMax: prune.bytesMax, freeBytesMin: prune.freeBytesMin)
        policy.scope = selected
        return .prune(policy)
    }

    static func record(_ usage: CacheUsage) -> Peerbuild_Peer_V1_UsageEvent.Record {
        .with {
            $0.id = usage.id
            $0.kind = usage.kind
            $0.text = String(usage.text.prefix(textCharactersMax))
            $0.parents = usage.parents
            $0.size = usage.size
            $0.mutable = usage.isMutable
            $0.inUse = usage.isInUse
            $0.shared = usage.isShared
            $0.created = usage.created
            $0.lastUsed = usage.lastUsed ?? 0
            $0.useCount = usage.useCount
        }
    }

    /// Decodes a peer's usage record, which is only used for display.
    static func usage(_ record: Peerbuild_Peer_V1_UsageEvent.Record) -> CacheUsage {
        var usage = CacheUsage(
            id: record.id, kind: record.kind, size: min(max(0, record.size), LayerDescriptor.bytesMax),
            created: max(0, record.created))
        usage.text = record.text
        usage.parents = record.parents
        usage.isMutable = record.mutable
        usage.isInUse = record.inUse
        usage.isShared = record.shared
        usage.lastUsed = record.lastUsed > 0 ? record.lastUsed : nil
        usage.useCount = max(0, record.useCount)
        return usage
    }
}

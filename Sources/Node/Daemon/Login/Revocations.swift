internal import Authorization
internal import Cluster
internal import ClusterModel
internal import Foundation
internal import Gossip
internal import Interfaces
internal import Logging
internal import Sodium
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

extension PeerService {
    /// Exchanges the lists of revoked identities.
    static let revocations = PeerService("revocations")
}

/// Persists this node's `RevocationList` and synchronizes it with the other nodes.
///
/// A change is sent to all live peers. A peer that missed it gets the list when it returns, and periodically. A node
/// that starts also asks for it, and its clients with certificates wait for that.
final class Revocations: Sendable {
    typealias Message = Peerbuild_Peer_V1_Revocations

    private static let antiEntropyInterval = Duration.seconds(30)
    private static let retryDelay = Duration.seconds(1)
    private static let attempts = 5
    /// The least time that a restarted node waits for one of its former peers.
    private static let rejoinTimeout = Duration.seconds(5)
    /// Longer than `rejoinTimeout`, so that only nodes that wait for seeds refuse calls.
    private static let callTimeout = Duration.seconds(6)

    private let startupTimeout: Duration
    /// Fulfilled once a peer's list has been merged, or `startupTimeout` has passed.
    private let current = Promise<Void>()
    private let list: Mutex<RevocationList>
    /// Fulfilled and replaced when `list` changes.
    private let nextChange = Mutex(Promise<Void>())
    /// The content of the file; its lock orders the writes.
    private let stored: Mutex<RevocationList>
    private let path: String
    private let dialer: any PeerDialer
    private let jobs: TaskRegistry
    private let logger: Logger

    /// Reads the list.
    ///
    /// - Throws: `NodeError` if it is damaged, because a node without it would admit revoked identities.
    init(root: String, startupTimeout: Duration, dialer: any PeerDialer, jobs: TaskRegistry, logger: Logger) throws {
        self.startupTimeout = startupTimeout
        if startupTimeout == .zero { current.fulfil(()) }
        path = root + "/revocations.json"
        var read = RevocationList()
        if FileManager.default.fileExists(atPath: path) {
            guard let data = FileManager.default.contents(atPath: path),
                let decoded = try? JSONDecoder().decode(RevocationList.self, from: data)
            else { throw NodeError.root(root, "revocations.json is damaged; copy it from another node") }
            read = decoded
        }
        list = Mutex(read)
        stored = Mutex(read)
        self.dialer = dialer
        self.jobs = jobs
        self.logger = logger
    }

    /// Returns how long a node waits for a peer's list before it relies on its own.
    static func startupTimeout(_ node: NodeConfiguration, remembersPeers: Bool) -> Duration {
        guard node.api.authenticatesClients else { return .zero }
        return max(node.cluster.join.isEmpty ? .zero : node.cluster.seedTimeout, remembersPeers ? rejoinTimeout : .zero)
    }

    /// Returns false if the node still waits for a peer's list after `callTimeout`.
    func waitUntilCurrent() async -> Bool {
        if current.outcome == nil { _ = try? await withTimeout(Self.callTimeout) { try await self.current.value } }
        return current.outcome != nil
    }

    var names: [String] { list.withLock { $0.entries.filter(\.isRevoked).map(\.name) } }

    func revokes(_ name: String) -> Bool { list.withLock { $0.revokes(name) } }

    /// Returns once the name is revoked; throws `CancellationError`.
    func waitUntilRevoked(_ name: String) async throws {
        while true {
            let change = nextChange.withLock { $0 }
            if revokes(name) { return }
            try await change.value
        }
    }

    /// Changes the list, and wakes those that wait for a revocation.
    private func update<Value: Sendable>(_ change: (inout RevocationList) -> Value) -> Value {
        let (value, hasChanged) = list.withLock { list in
            let before = list
            return (change(&list), list != before)
        }
        if hasChanged { nextChange.withLock { Swift.exchange(&$0, with: Promise()) }.fulfil(()) }
        return value
    }

    /// Revokes or restores an identity, and returns the live peers that did not confirm the change.
    func set(_ name: String, isRevoked: Bool) async throws -> [String] {
        guard (1...RevocationList.nameBytesMax).contains(name.utf8.count), !name.dropLast().contains("*") else {
            throw BuildError("the name must have 1 to \(RevocationList.nameBytesMax) bytes, with * only at its end")
        }
        guard isRevoked || names.contains(name) else {
            throw BuildError("\"\(name)\" is not revoked; `peerbuild cert revoke --list` shows the names that are")
        }
        let now = UInt32(clamping: Int(Date().timeIntervalSince1970))
        guard update({ $0.set(name, isRevoked: isRevoked, at: now) }) else {
            throw BuildError("the list of revocations is full with \(RevocationList.namesMax) names; replace the CA")
        }
        logger.notice(
            "an identity was \(isRevoked ? "revoked" : "restored")",
            metadata: ["name": "\(ClientIdentity.escaped(name))"])
        try await persist()
        return await withTaskGroup(of: String?.self) { group in
            for peer in dialer.livePeers { group.addTask { await self.exchange(with: peer.id) ? nil : peer.name } }
            var missed: [String] = []
            for await case let name? in group { missed.append(name) }
            return missed.sorted()
        }
    }

    /// Merges a peer's list, and responds with the result once that is on disk.
    func serve(_ theirs: Message) async throws -> Message {
        let entries = theirs.entries.map {
            RevocationList.Entry(name: $0.name, generation: $0.generation, isRevoked: $0.isRevoked)
        }
        update { $0.merge(entries) }
        current.fulfil(())
        try await persist()
        return message
    }

    /// Exchanges the list with a random peer from time to time, until the task is cancelled.
    func run() async {
        jobs.start { [self] in
            _ = try? await withTimeout(startupTimeout) { try await self.current.value }
            guard !Task.isCancelled, current.fulfil(()) else { return }
            logger.warning("no other node was reached; serving clients with this node's list of revoked identities")
        }
        while (try? await Task.sleep(for: Self.antiEntropyInterval)) != nil {
            if needsExchange, let peer = dialer.livePeers.randomElement() { _ = await exchange(with: peer.id) }
        }
    }

    func memberChanged(_ change: MemberChange) {
        let peer = change.member.id
        guard [.joined, .restarted, .returned, .refuted].contains(change.kind), peer != dialer.selfID else { return }
        guard needsExchange else { return }
        jobs.start {
            for _ in 0..<Self.attempts {
                if await self.exchange(with: peer) { return }
                guard (try? await Task.sleep(for: Self.retryDelay)) != nil else { return }
            }
        }
    }

    private var needsExchange: Bool { current.outcome == nil || list.withLock { !$0.entries.isEmpty } }

    private var message: Message {
        var message = Message()
        message.entries = list.withLock { $0.entries }.map { entry in
            .with { ($0.name, $0.generation, $0.isRevoked) = (entry.name, entry.generation, entry.isRevoked) }
        }
        return message
    }

    private func exchange(with peer: PeerID) async -> Bool {
        (try? await serve(dialer.call(.revocations, at: peer, message, returning: Message.self))) != nil
    }

    private func persist() async throws {
        try await BlockingThread.runPooled { [self] in
            try stored.withLock { stored in
                let current = list.withLock { $0 }
                guard current != stored else { return }
                try SecretFile.write(Array(JSONEncoder().encode(current)), to: path)
                stored = current
            }
        }
    }
}

internal import Admission
internal import Cluster
internal import ClusterModel
internal import DashboardModel
internal import Gossip
internal import Interfaces
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// Aggregates the dashboard lines of all nodes on the node that a viewer is connected to.
///
/// The node keeps one stream to each peer regardless of the number of viewers, and none without viewers. It forwards
/// lines without parsing their JSON.
final class ClusterItems: DashboardStream {
    /// The maximum total size of the lines of all nodes.
    private static let bytesMax = 64 << 20
    /// The interval at which the member list is refreshed.
    private static let membersInterval = Duration.seconds(1)
    /// The backoff before reconnecting to a peer whose stream has ended.
    private static let retryDelay = (first: Duration.seconds(1), last: Duration.seconds(60))
    /// The number of samples after which a viewer gets the time even without changes, so that both ends detect a broken
    /// connection.
    private static let samplesPerKeepalive = 8
    /// The source name of the lines about members, which are this node's own view.
    private static let viewSource = "-"

    private struct State {
        var tables: [String: ItemTable] = [:]
        /// The sources whose snapshot is still arriving; viewers get it only when it is complete.
        var incomplete: Set<String> = []
        var count: UInt64 = 0
        var bytes = 0

        mutating func remove(_ source: String) {
            bytes -= tables.removeValue(forKey: source)?.bytes ?? 0
            incomplete.remove(source)
        }
    }

    private let own: LocalItems
    private let dialer: any PeerDialer
    private let shares: NodeShares
    private let subscribers: SubscriberCount
    private let state = Mutex(State())
    /// The nodes whose lines are being streamed.
    private let followed = Mutex<Set<PeerID>>([])

    init(own: LocalItems, dialer: any PeerDialer, shares: NodeShares, jobs: TaskRegistry) {
        self.own = own
        self.dialer = dialer
        self.shares = shares
        subscribers = SubscriberCount(jobs: jobs)
    }

    func watch(for viewer: BuildViewer, _ write: @escaping @Sendable ([UInt8]) async throws -> Void) async throws {
        try await subscribers.during(shares.share(of: .viewers, for: viewer.scope)) {
            var cursors: [String: ItemTable.Cursor] = [:]
            var samples = 0
            while true {
                let lines = changes(since: &cursors, for: viewer)
                if !lines.isEmpty || samples.isMultiple(of: Self.samplesPerKeepalive) {
                    let time = Array("@ \(UnixTime.now() / 1_000_000) now".utf8)
                    try await ItemTable.Changes(lines + [time]).write(write)
                }
                samples += 1
                try await Task.sleep(for: LocalItems.sampleInterval)
                try await shares.pace(viewer.scope)
            }
        } work: { [self] in
            await aggregate()
        }
    }

    /// Returns the lines that a viewer lacks.
    ///
    /// Each source's lines follow a line with its name.
    private func changes(since cursors: inout [String: ItemTable.Cursor], for viewer: BuildViewer) -> [[UInt8]] {
        state.withLock { state in
            var lines: [[UInt8]] = []
            for source in cursors.keys where state.tables[source] == nil {
                cursors[source] = nil
                lines.append(Array("@ \(source) gone".utf8))
            }
            for (source, table) in state.tables where !state.incomplete.contains(source) {
                guard let changes = table.changes(since: cursors[source]) else { continue }
                cursors[source] = table.cursor
                lines.append(Array("@ \(source) \(changes.isReset ? "whole" : "more")".utf8))
                lines += changes.lines(for: viewer)
            }
            return lines
        }
    }

    /// Applies a message of a `watch` stream; see `LocalItems.Message`.
    private func merge(_ message: [UInt8], from source: String) {
        state.withLock { state in
            if message.first == LocalItems.Message.snapshotStart {
                state.remove(source)
                state.incomplete.insert(source)
            }
            if message.first == LocalItems.Message.snapshotEnd { state.incomplete.remove(source) }
            state.count += 1
            var table = state.tables.removeValue(forKey: source) ?? ItemTable(number: state.count)
            let before = table.bytes
            table.merge(message.dropFirst(), bytesAvailable: Self.bytesMax - state.bytes)
            state.bytes += table.bytes - before
            state.tables[source] = table
        }
    }

    // MARK: While there are viewers

    private func aggregate() async {
        await withDiscardingTaskGroup { group in
            group.addTask { [self] in await follow(dialer.selfID) }
            var shown: Set<String> = []
            let deadline = ContinuousClock.now + PeerClient.commandSilenceTimeout
            while subscribers.hasSubscribers {
                for peer in dialer.livePeerIDs where followed.withLock({ $0.insert(peer).inserted }) {
                    group.addTask { [self] in await follow(peer) }
                }
                let members = await own.node.members()
                show(.now < deadline ? members : members.map(markingUnanswered), after: &shown)
                try? await Task.sleep(for: Self.membersInterval)
            }
            group.cancelAll()
        }
        state.withLock { $0 = State(count: $0.count) }
    }

    /// Streams a node's lines for as long as it is alive.
    private func follow(_ peer: PeerID) async {
        defer { followed.withLock { _ = $0.remove(peer) } }
        let source = "\(peer)"
        var delay = Self.retryDelay.first
        while dialer.isLive(peer), !Task.isCancelled {
            if peer == dialer.selfID {
                try? await own.watch { merge($0, from: source) }
            } else {
                try? await dialer.withStream(.live, to: peer) { stream in
                    try await stream.send(Peerbuild_Peer_V1_LiveRequest.with { $0.watch = true })
                    while let message = try await stream.receive() {
                        merge(message, from: source)
                        delay = Self.retryDelay.first
                    }
                }
            }
            state.withLock { $0.remove(source) }
            try? await Task.sleep(for: delay)
            delay = min(delay * 2, Self.retryDelay.last)
        }
    }

    /// Adds the condition `no-answer` to a member that is alive but has sent no lines.
    private func markingUnanswered(_ member: MemberView) -> MemberView {
        var member = member
        if member.state == "alive", state.withLock({ $0.tables[member.id] == nil }) {
            member.conditions.append("no-answer")
        }
        return member
    }

    private func show(_ members: [MemberView], after shown: inout Set<String>) {
        let lines = members.map(Self.line)
        let keys = Set(lines.map(\.key))
        let gone = exchange(&shown, with: keys).subtracting(keys).map { Array("\($0)\t".utf8) }
        let text = (gone + lines.map(\.bytes)).joined(separator: [UInt8(ascii: "\n")])
        merge([LocalItems.Message.more] + text, from: Self.viewSource)
    }

    private static func line(of member: MemberView) -> ItemLine {
        var line = ItemLine("m/\(member.id)")
        line.add("name", member.name)
        line.add("state", member.state)
        line.add("slots", count: Int(member.slots))
        line.add("self", count: member.isSelf ? 1 : 0)
        line.add("version", member.version)
        line.add("conditions", texts: member.conditions)
        return line
    }
}

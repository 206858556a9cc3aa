package import ClusterModel
internal import Foundation
package import Gossip
package import Logging
internal import Synchronization
internal import Tasks

/// Tells a node whether its cluster has a member that runs as root, also one that is down.
///
/// Without one, a step may continue after a call that needs root has failed. With one, it must run there instead, and
/// no result of such a run is used.
package final class RootMembers: NodeComponent {
    /// The time for which a dead member counts, as in `peerbuild status`.
    private static let deadSeconds: Int64 = 86_400

    private struct State {
        /// The peers with root that have not left, with the Unix time since which each is down; `.max` while it is up.
        var downSince: [PeerID: Int64]
        /// The Unix time until which seeds may still lead to members; 0 once a peer has been met.
        var joinDeadline: Int64
    }

    private let selfID: PeerID
    private let isRootless: Bool
    private let path: String
    private let logger: Logger
    private let state: Mutex<State>

    /// `path` keeps the members across restarts, and `seedTimeout` is nil without seeds.
    package init(selfID: PeerID, isRootless: Bool, path: String, seedTimeout: Duration?, logger: Logger) {
        self.selfID = selfID
        self.isRootless = isRootless
        self.path = path
        self.logger = logger
        let now: Int64 = UnixTime.seconds
        let stored: [PeerID: Int64]? = FileManager.default.contents(atPath: path).flatMap {
            try? JSONDecoder().decode([PeerID: Int64].self, from: $0)
        }
        state = Mutex(
            State(
                downSince: (stored ?? [:]).mapValues { min($0, now) },
                joinDeadline: seedTimeout.map { now + $0.components.seconds } ?? 0))
    }

    /// Whether this node or another member has root, or the node cannot tell yet.
    package var mayExist: Bool {
        guard isRootless else { return true }
        let now: Int64 = UnixTime.seconds
        return state.withLock { state in
            now < state.joinDeadline || state.downSince.values.contains { $0 > now - Self.deadSeconds }
        }
    }

    package func memberChanged(_ change: MemberChange) {
        let member: Member = change.member
        guard isRootless, member.id != selfID else { return }
        let now: Int64 = UnixTime.seconds
        let changed: [PeerID: Int64]? = state.withLock { state in
            if member.isUp { state.joinDeadline = 0 }
            let before: Int64? = state.downSince[member.id]
            let counts: Bool = member.state != .left && !member.metadata.capabilities.contains(.rootless)
            let after: Int64? = counts ? (member.isUp ? .max : min(before ?? now, now)) : nil
            guard after != before else { return nil }
            state.downSince[member.id] = after
            state.downSince = state.downSince.filter { $0.value > now - Self.deadSeconds }
            return state.downSince
        }
        guard let changed else { return }
        do { try JSONEncoder().encode(changed).write(to: URL(filePath: path), options: .atomic) } catch {
            logger.warning("cannot write the members with root", metadata: ["path": "\(path)", "error": "\(error)"])
        }
    }
}

internal import ClusterModel
internal import Gossip

/// Checks that a replayed datagram changes no member's state, and is not amplified towards a spoofed address.
///
/// Every `stride`-th datagram is replayed to a copy of its receiver.
package struct ReplayChecker: Sendable {
    private var count = 0
    private let stride: Int
    private let answerExcess: Int

    /// `answerExcess` is the number of bytes by which replies may exceed the request.
    ///
    /// Tests of the checker make it negative.
    package init(stride: Int = 16, answerExcess: Int = 0) {
        self.stride = stride
        self.answerExcess = answerExcess
    }

    private struct MemberState: Equatable {
        var id: PeerID
        var bootID: UInt64
        var incarnation: UInt32
        var state: Member.State
    }

    /// Checks an event that the node has handled; returns the violation, if any.
    mutating func check(_ event: Membership.Event, by node: ClusterSimulation.Node, at now: MonotonicInstant) -> String?
    {
        guard case .datagram(let bytes, _, let sender, let bootID) = event, node.isRunning else { return nil }
        count += 1
        guard count % stride == 0 else { return nil }
        let before = Self.memberStates(node.membership)
        var copy = node.membership
        var answer = 0
        // An attacker replays the datagram from an address of its choice.
        let spoofed = Membership.Event.datagram(bytes, from: Self.stranger, sender: sender, bootID: bootID)
        for case .send(let bytes, Self.stranger) in copy.handle(spoofed, at: now) {
            answer += bytes.count + Self.datagramOverhead
        }
        guard Self.memberStates(copy) == before else {
            return "replay: a datagram of \(bytes.count) bytes changed its table"
        }
        guard answer == 0 || answer <= bytes.count + Self.datagramOverhead + answerExcess else {
            let asked = bytes.count + Self.datagramOverhead
            return "reflection: a datagram of \(asked) bytes caused \(answer) to a stranger's address"
        }
        return nil
    }

    /// An address of no member, from the block reserved for documentation (RFC 5737).
    private static let stranger = PeerAddress(host: "192.0.2.1", port: 9)
    /// IP and UDP headers and the seal.
    private static let datagramOverhead = 72

    private static func memberStates(_ membership: Membership) -> [MemberState] {
        membership.members.map {
            MemberState(id: $0.id, bootID: $0.bootID, incarnation: $0.incarnation, state: $0.state)
        }
    }
}

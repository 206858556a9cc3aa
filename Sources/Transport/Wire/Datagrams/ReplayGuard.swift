internal import ClusterModel

/// Keeps one replay window per node; a newer boot ID replaces the window at once.
///
/// Memory is bounded by `sendersMax` windows of 160 bytes. When all are in use, the least recently active eighth is
/// evicted.
package struct ReplayGuard: Sendable {
    package enum Verdict: Sendable {
        case fresh
        case replayed
        /// The packet is from an earlier boot than one already seen.
        case staleBoot
    }

    private struct Sender {
        var bootID: UInt64
        var window = ReplayWindow(width: ReplayGuard.windowWidth)
        var lastReceived: UInt64
    }

    /// The number of packets that may arrive out of order.
    static let windowWidth: UInt64 = 1_024

    private let sendersMax: Int
    private var senders: [UInt64: Sender] = [:]
    private var clock: UInt64 = 0

    package init(sendersMax: Int = WireLimits.replaySendersMax) { self.sendersMax = sendersMax }

    package var sendersCount: Int { senders.count }

    /// Checks and records a packet's counter.
    ///
    /// Call it only for authenticated packets.
    package mutating func admit(node: UInt64, bootID: UInt64, counter: UInt64) -> Verdict {
        clock += 1
        if senders[node] == nil {
            if senders.count >= sendersMax { forgetOldest() }
            senders[node] = Sender(bootID: bootID, lastReceived: clock)
        }
        return admitKnown(clock, bootID, counter, &senders[node])
    }

    /// Works in place, because copying the window for each packet would cost more than the lookup.
    private func admitKnown(_ clock: UInt64, _ bootID: UInt64, _ counter: UInt64, _ sender: inout Sender?) -> Verdict {
        guard let boot = sender?.bootID, bootID >= boot else { return .staleBoot }
        if bootID > boot { sender = Sender(bootID: bootID, lastReceived: clock) }
        sender?.lastReceived = clock
        return sender?.window.admit(counter) == true ? .fresh : .replayed
    }

    private mutating func forgetOldest() {
        let ages = senders.values.map(\.lastReceived).sorted()
        let limit = ages[ages.count / 8]
        senders = senders.filter { $0.value.lastReceived > limit }
    }
}

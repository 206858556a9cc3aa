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
        var window: ReplayWindow
        var lastReceived: UInt64
    }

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
            senders[node] = Sender(bootID: bootID, window: ReplayWindow(), lastReceived: clock)
        }
        return admitKnown(clock, bootID, counter, &senders[node])
    }

    /// Works in place, because copying the window for each packet would cost more than the lookup.
    private func admitKnown(_ clock: UInt64, _ bootID: UInt64, _ counter: UInt64, _ sender: inout Sender?) -> Verdict {
        guard let boot = sender?.bootID, bootID >= boot else { return .staleBoot }
        if bootID > boot { sender = Sender(bootID: bootID, window: ReplayWindow(), lastReceived: clock) }
        sender?.lastReceived = clock
        return sender?.window.admit(counter) == true ? .fresh : .replayed
    }

    private mutating func forgetOldest() {
        let ages = senders.values.map(\.lastReceived).sorted()
        let limit = ages[ages.count / 8]
        senders = senders.filter { $0.value.lastReceived > limit }
    }
}

/// Tracks which of a sender's newest 1,024 counters were seen (as in RFC 6479).
struct ReplayWindow: Sendable {
    /// The number of counters that may arrive out of order.
    static let width: UInt64 = 1_024
    /// One word more than the width needs, because the newest word is rarely full.
    private static let words = Int(width / 64) + 1

    private var bits = [UInt64](repeating: 0, count: words)
    private var newest: UInt64 = 0
    private var isEmpty = true

    /// Records `counter` and returns whether it was new.
    mutating func admit(_ counter: UInt64) -> Bool {
        if isEmpty || counter > newest {
            advance(to: counter)
        } else if newest - counter >= Self.width {
            return false
        }
        let word = Int(counter / 64 % UInt64(Self.words))
        let bit = UInt64(1) << (counter % 64)
        defer { bits[word] |= bit }
        return bits[word] & bit == 0
    }

    private mutating func advance(to counter: UInt64) {
        let firstWord = counter / 64
        let lastWord = newest / 64
        let cleared = isEmpty ? 0 : min(firstWord - lastWord, UInt64(Self.words))
        for offset in 0..<cleared { bits[Int((firstWord - offset) % UInt64(Self.words))] = 0 }
        newest = counter
        isEmpty = false
    }
}

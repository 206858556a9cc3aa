internal import ClusterModel

/// A seeded model of the network: latency, loss, duplicates, size limits and partitions.
///
/// A corrupted packet fails authentication at the receiver, so corruption is another kind of loss.
package struct SimulatedNetwork: Sendable {
    /// The distribution of a packet's latency.
    package enum Delay: Sendable, Hashable {
        /// Uniform.
        case even(Duration, Duration)
        /// Uniform, but a share of the packets takes up to `factor` times as long, which reorders them.
        case heavyTail(Duration, Duration, share: Double, factor: Double)
    }

    package var delays = Self.defaultDelays
    private static let defaultDelays = Delay.even(.microseconds(200), .milliseconds(1))
    /// The share of lost datagrams, from 0 to 1.
    ///
    /// Streams retransmit lost segments.
    package var loss = 0.0
    /// The share of datagrams that arrive corrupted and fail authentication.
    package var corruption = 0.0
    /// Share of datagrams that arrive twice.
    package var duplication = 0.0
    /// Mean length of a run of losses in packets per link; 1 is independent loss.
    ///
    /// Gilbert's model: a link is good or bad, and loses everything while it is bad.
    package var burstLength = 1.0
    /// Larger UDP payloads are silently dropped, as behind a router that drops ICMP; nil for no limit.
    package var payloadMax: Int?
    /// Nodes whose datagrams are dropped both ways; streams pass.
    package var datagramBlocked: Set<Int> = []
    /// The number of corrupted datagrams.
    package private(set) var corrupted = 0
    /// The partition of each node, initially 0.
    ///
    /// Nodes in different partitions cannot reach each other.
    private var groups: [Int: Int] = [:]
    /// One-way cuts, as sender and receiver.
    private var cuts: Set<Link> = []
    private var badLinks: Set<Link> = []
    private var random: SplitMix64

    private struct Link: Hashable, Sendable {
        var sender: Int
        var receiver: Int
    }

    init(seed: UInt64) { random = SplitMix64(seed: seed) }

    package mutating func setGroup(_ group: Int, of node: Int) { groups[node] = group }
    package mutating func heal() {
        groups.removeAll()
        cuts.removeAll()
        badLinks.removeAll()
        datagramBlocked.removeAll()
        payloadMax = nil
    }
    /// Removes all faults; the random state is kept.
    package mutating func clearFaults() {
        heal()
        loss = 0
        burstLength = 1
        corruption = 0
        duplication = 0
        delays = Self.defaultDelays
    }
    package mutating func cut(from sender: Int, to receiver: Int) {
        cuts.insert(Link(sender: sender, receiver: receiver))
    }

    package func connects(_ sender: Int, to receiver: Int) -> Bool {
        (groups.isEmpty || groups[sender, default: 0] == groups[receiver, default: 0])
            && (cuts.isEmpty || !cuts.contains(Link(sender: sender, receiver: receiver)))
    }

    mutating func delay() -> Duration {
        switch delays {
        case .even(let least, let most): between(least, most)
        case .heavyTail(let least, let most, let share, let factor):
            unit() < share ? between(least, most) * (1 + unit() * factor) : between(least, most)
        }
    }

    private mutating func between(_ least: Duration, _ most: Duration) -> Duration {
        least + .nanoseconds(Int64(unit() * Double((most - least).nanoseconds)))
    }

    /// The delays of the copies of one datagram that arrive; none when it is lost.
    mutating func copies(from sender: Int, to receiver: Int, payloadBytes: Int) -> [Duration] {
        guard connects(sender, to: receiver), !isLost(sender, receiver) else { return [] }
        if let payloadMax, payloadBytes > payloadMax { return [] }
        if !datagramBlocked.isEmpty, datagramBlocked.contains(sender) || datagramBlocked.contains(receiver) {
            return []
        }
        if corruption > 0, unit() < corruption {
            corrupted += 1
            return []
        }
        return duplication > 0 && unit() < duplication ? [delay(), delay()] : [delay()]
    }

    private mutating func isLost(_ sender: Int, _ receiver: Int) -> Bool {
        guard loss > 0 else { return false }
        guard burstLength > 1 else { return unit() < loss }
        let link = Link(sender: sender, receiver: receiver)
        // The mean burst length is 1/leave, and the share of bad time is enter/(enter + leave).
        let leave = 1 / burstLength
        let enter = leave * loss / max(0.01, 1 - loss)
        if badLinks.contains(link) {
            if unit() < leave { badLinks.remove(link) }
        } else if unit() < enter {
            badLinks.insert(link)
        }
        return badLinks.contains(link)
    }

    /// Time of a connection's first three segments; each lost one costs a timeout of 1 s (RFC 6298).
    mutating func connectDelay() -> Duration { roundTrip(timeout: .seconds(1)) }

    /// Time that one message of a stream takes: each lost segment costs a retransmission timeout of 200 ms.
    mutating func streamDelay() -> Duration {
        var total = delay()
        while loss < 1, unit() < loss { total += .milliseconds(200) }
        return total
    }

    private mutating func roundTrip(timeout: Duration) -> Duration {
        var total = delay() + delay()
        var tries = 0
        while loss > 0, tries < 6, unit() < loss || unit() < loss {
            total += timeout * (1 << tries)
            tries += 1
        }
        return total
    }

    private mutating func unit() -> Double { Double(random.next() >> 11) / Double(1 << 53) }
}

package import ClusterModel
package import OCI

/// Tracks leases, which protect layers from garbage collection for a while, and the layers that are being evicted.
///
/// Each lease has an owner, such as a build, which can release it early. Leases with an empty owner can only expire.
package struct LeaseTable: Sendable {
    /// The duration of a lease, within which the requester can fetch a confirmed result.
    package static let ttl: Duration = .seconds(30)
    /// The maximum number of leased layers; further leases are refused.
    package static let layersMax = 262_144

    private var layers: [Digest: [String: MonotonicInstant]] = [:]
    private var evicting: Set<Digest> = []

    package init() {}

    /// Leases the layers for `ttl`; returns false if one of them is being evicted or too many are leased.
    package mutating func grant(_ wanted: [Digest], to owner: String = "", at now: MonotonicInstant) -> Bool {
        !wanted.contains(where: evicting.contains) && retain(wanted, for: owner, at: now)
    }

    /// Like `grant`, but also for layers that are being evicted.
    ///
    /// Garbage collection checks `isPinned` before it deletes.
    package mutating func retain(_ wanted: [Digest], for owner: String, at now: MonotonicInstant) -> Bool {
        if layers.count + wanted.count > Self.layersMax { release([], at: now) }
        guard layers.count + wanted.count <= Self.layersMax else { return false }
        for layer in wanted {
            var leases = layers[layer]?.filter { $0.value > now } ?? [:]
            leases[owner] = now + Self.ttl
            layers[layer] = leases
        }
        return true
    }

    /// Ends all leases of these owners, and drops expired ones.
    package mutating func release(_ owners: [String], at now: MonotonicInstant) {
        layers = layers.compactMapValues { leases in
            let rest = leases.filter { $0.value > now && ($0.key.isEmpty || !owners.contains($0.key)) }
            return rest.isEmpty ? nil : rest
        }
    }

    /// Starts evicting those layers that have no lease, and returns them.
    ///
    /// They get no new lease until `finish`.
    package mutating func beginEviction(_ wanted: [Digest], at now: MonotonicInstant) -> [Digest] {
        let free = wanted.filter { !evicting.contains($0) && !isPinned($0, at: now) }
        evicting.formUnion(free)
        for layer in free { layers[layer] = nil }
        return free
    }

    /// Ends an eviction that `beginEviction` started, whether or not it succeeded.
    package mutating func finish(_ collected: [Digest]) {
        precondition(
            collected.allSatisfy(evicting.contains),
            "\(collected.count) layers were collected, not all of them among the \(evicting.count) condemned")
        evicting.subtract(collected)
    }

    package func isPinned(_ layer: Digest, at now: MonotonicInstant) -> Bool {
        layers[layer]?.values.contains { $0 > now } ?? false
    }

    package func isEvicting(_ layer: Digest) -> Bool { evicting.contains(layer) }
}

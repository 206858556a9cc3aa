package import ClusterModel
package import OCI

/// What was promised to others for a while: layers that must not be collected, and keys that are being collected.
///
/// Each lease has an owner, such as a build, which can release it early. Leases of the empty owner only expire.
package struct LeaseTable: Sendable {
    /// A confirmed key is kept this long, so that the requester can fetch it.
    package static let ttl: Duration = .seconds(30)
    /// Layers under lease; beyond it no lease is given.
    package static let layersMax = 262_144

    private var layers: [Digest: [String: MonotonicInstant]] = [:]
    private var evicting: Set<Digest> = []

    package init() {}

    /// Pins `layers` for the lifetime of a lease; false when one of them is being collected, or too many are pinned.
    package mutating func grant(_ wanted: [Digest], to owner: String = "", at now: MonotonicInstant) -> Bool {
        !wanted.contains(where: evicting.contains) && retain(wanted, for: owner, at: now)
    }

    /// Like `grant`, but also for layers that are being collected: the collection checks `isPinned` before it deletes.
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

    /// Ends all leases of these owners, and forgets expired ones.
    package mutating func release(_ owners: [String], at now: MonotonicInstant) {
        layers = layers.compactMapValues { leases in
            let rest = leases.filter { $0.value > now && ($0.key.isEmpty || !owners.contains($0.key)) }
            return rest.isEmpty ? nil : rest
        }
    }

    /// Begins the collection of those that nobody has a lease on; no lease is given on them until `finish`.
    package mutating func beginEviction(_ wanted: [Digest], at now: MonotonicInstant) -> [Digest] {
        let free = wanted.filter { !evicting.contains($0) && !isPinned($0, at: now) }
        evicting.formUnion(free)
        for layer in free { layers[layer] = nil }
        return free
    }

    /// The collection of these, which `condemn` has begun, is over, whatever came of it.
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

package import ClusterModel

/// The requests by which a node makes all its maps equal to those of one peer, in both directions.
///
/// Equal maps take one request. For the others, it lists the buckets that differ, fetches the entries that it lacks, and
/// sends those that the peer lacks. It ends even if a table refuses entries. The peer must answer all requests from
/// its maps as they were at the first, or an entry that is replaced meanwhile could be missed in both versions.
package struct MapComparison: Sendable {
    /// Keeps a list below the limit of a message for maps of up to 400,000 entries.
    private static let bucketsPerList = 64
    private static let fingerprintsPerFetch = 4_096

    private struct Step: Sendable {
        enum Work: Sendable {
            case list([UInt8])
            case fetch(ArraySlice<UInt64>)
            case repair(ArraySlice<UInt64>)
        }

        let map: String
        var work: Work
    }

    /// The remaining work; the last step is in progress.
    private var steps: [Step] = []
    /// The next request; nil when the comparison is complete.
    package private(set) var request: MapMessage?
    /// Whether the peer had caught up with its cluster.
    package private(set) var isPeerCurrent = false

    private let onlyFetches: Bool

    /// With `onlyFetches`, the peer gets no entries.
    package init(_ maps: [String: any ReplicaContents], onlyFetches: Bool = false) {
        self.onlyFetches = onlyFetches
        request = .compare(maps.mapValues { $0.checksum })
    }

    /// Whether this node has all that a current peer has of a map; larger maps may take longer.
    package func isCurrent(_ map: String) -> Bool { isPeerCurrent && !steps.contains { $0.map == map } }

    /// Advances to the next request, after the reply's `items` were merged into `maps`.
    ///
    /// - Throws: `CodecError` if the reply does not answer `request`.
    package mutating func receive(_ reply: MapMessage, _ maps: [String: any ReplicaContents]) throws(CodecError) {
        switch (request, reply) {
        case (.compare, .differences(let differences, let isCurrent, _)):
            isPeerCurrent = isCurrent
            // Small maps first: clients wait for the revoked identities.
            for difference in differences.sorted(by: { ($0.count, $0.map) > ($1.count, $1.map) }) {
                guard let own = maps[difference.map]?.bucketChecksums else { continue }
                let buckets = own.indices.filter { own[$0] != difference.bucketChecksums[$0] }.map { UInt8($0) }
                for start in stride(from: 0, to: buckets.count, by: Self.bucketsPerList) {
                    let some = Array(buckets[start...].prefix(Self.bucketsPerList))
                    steps.append(Step(map: difference.map, work: .list(some)))
                }
            }
        case (.list(let map, let buckets), .listed(let theirs)):
            let (own, listed) = (maps[map]?.fingerprints(in: buckets) ?? [], Set(theirs))
            steps[steps.count - 1].work = .repair(own.filter { !onlyFetches && !listed.contains($0) }[...])
            steps.append(Step(map: map, work: .fetch(listed.subtracting(own).sorted()[...])))
        case (.fetch(_, let asked), .fetched(_, let answered)):
            guard (1...asked.count).contains(answered), case .fetch(let wanted) = steps.last?.work else {
                throw .outOfRange(field: "answered")
            }
            steps[steps.count - 1].work = .fetch(wanted.dropFirst(answered))
        case (.repair, .stored): break
        default: throw .invalid(field: "reply")
        }
        request = nextRequest(maps)
    }

    private mutating func nextRequest(_ maps: [String: any ReplicaContents]) -> MapMessage? {
        while let step = steps.last {
            switch step.work {
            case .list(let buckets): return .list(map: step.map, buckets: buckets)
            case .fetch(let wanted):
                // A broadcast or another comparison may have brought some meanwhile.
                let missing = wanted.filter { maps[step.map]?.contains($0) == false }
                steps[steps.count - 1].work = .fetch(missing[...])
                if !missing.isEmpty { return .fetch(map: step.map, Array(missing.prefix(Self.fingerprintsPerFetch))) }
            case .repair(let fingerprints):
                let (items, count) = MapMessage.fitting(fingerprints, of: step.map, in: maps)
                steps[steps.count - 1].work = .repair(fingerprints.dropFirst(count))
                if !items.isEmpty { return .repair(items) }
            }
            steps.removeLast()
        }
        return nil
    }
}

/// The builds that a cache mount's files may derive from, in the terms by which `peerbuild cache revoke` selects them.
///
/// The set is bounded: the oldest builds are merged by their identity, and the oldest identities into one entry. A merged
/// entry matches more revocations than its parts did, and never fewer.
package struct ProducerSet: Hashable, Sendable {
    /// Steps that ran within a period.
    package struct Entry: Hashable, Sendable {
        /// The hash of a build's reference, or `unknown`.
        package var build: UInt64
        /// The hash of a client's name, or `unknown`.
        package var identity: UInt64
        /// In Unix seconds.
        package var seconds: ClosedRange<UInt32>

        package init(build: UInt64 = unknown, identity: UInt64 = unknown, seconds: ClosedRange<UInt32>) {
            self.build = build
            self.identity = identity
            self.seconds = seconds
        }
    }

    /// Stands for every build, or for every identity.
    package static let unknown: UInt64 = 0
    /// The most entries with a build, and the most with only an identity; each costs a reader's record 48 bytes.
    package static let detailMax: Int = 24

    /// The newest comes first.
    package private(set) var entries: [Entry] = []

    package init(_ entries: [Entry] = []) {
        let builds: [Entry] = Self.merged(entries, keeping: { $0.build != Self.unknown }) { $0.build = Self.unknown }
        let identities: [Entry] = Self.merged(
            builds, keeping: { $0.build == Self.unknown && $0.identity != Self.unknown }
        ) {
            $0.identity = Self.unknown
        }
        self.entries = Self.merged(identities)
    }

    package mutating func formUnion(_ other: ProducerSet) {
        if other != self, !other.entries.isEmpty { self = ProducerSet(entries + other.entries) }
    }

    /// Keeps the newest `detailMax` of the entries that have some detail, and makes the others `forget` it.
    private static func merged(
        _ entries: [Entry], keeping hasDetail: (Entry) -> Bool, forget: (inout Entry) -> Void
    ) -> [Entry] {
        var result: [Entry] = merged(entries)
        for index in result.indices.filter({ hasDetail(result[$0]) }).dropFirst(detailMax) { forget(&result[index]) }
        return result
    }

    /// Returns one entry for each build and identity, which spans all their periods.
    private static func merged(_ entries: [Entry]) -> [Entry] {
        var result: [Entry] = []
        for entry in entries.sorted(by: { ($0.build, $0.identity) < ($1.build, $1.identity) }) {
            guard let last = result.last, last.build == entry.build, last.identity == entry.identity else {
                result.append(entry)
                continue
            }
            let start: UInt32 = min(last.seconds.lowerBound, entry.seconds.lowerBound)
            let end: UInt32 = max(last.seconds.upperBound, entry.seconds.upperBound)
            result[result.count - 1].seconds = start...end
        }
        return result.sorted {
            ($0.seconds.upperBound, $0.build, $0.identity) > ($1.seconds.upperBound, $1.build, $1.identity)
        }
    }

    package func encode(to writer: inout ByteWriter) {
        writer.appendVarint(entries.count)
        for entry in entries {
            writer.append(entry.build)
            writer.append(entry.identity)
            writer.append(entry.seconds.lowerBound)
            writer.append(entry.seconds.upperBound)
        }
    }

    package init(from reader: inout ByteReader) throws(CodecError) {
        var entries: [Entry] = []
        for _ in 0..<(try reader.readVarint("producers", limit: 2 * Self.detailMax + 1)) {
            let build: UInt64 = try reader.read()
            let identity: UInt64 = try reader.read()
            let start: UInt32 = try reader.read()
            let end: UInt32 = try reader.read()
            guard start <= end else { throw .outOfRange(field: "period of a producer") }
            entries.append(Entry(build: build, identity: identity, seconds: start...end))
        }
        self.init(entries)
    }
}

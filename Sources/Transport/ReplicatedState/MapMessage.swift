package import ClusterModel

/// An encoded entry, with the name of its map.
package struct MapItem: Hashable, Sendable {
    package let map: String
    package let entry: [UInt8]

    package init(map: String, entry: [UInt8]) {
        self.map = map
        self.entry = entry
    }
}

/// A request or reply of the one peer service that replicates all maps.
///
/// The receiver merges `items` before it does anything else.
package enum MapMessage: Hashable, Sendable {
    /// A map that differs from the caller's.
    package struct Difference: Hashable, Sendable {
        let map: String
        let count: Int
        let bucketChecksums: [UInt64]
    }

    /// Entries that the sender broadcasts. The reply is `stored`.
    case broadcast([MapItem])
    /// Entries that a comparison has found missing. The reply is `stored`.
    case repair([MapItem])
    /// The entries are durable.
    case stored(witnessSets: [[PeerID]])
    /// The checksum of each map. The reply is `differences`.
    case compare([String: UInt64])
    /// `isCurrent` says whether the sender has caught up with its cluster since it started.
    case differences([Difference], isCurrent: Bool, witnessSets: [[PeerID]])
    /// Asks for the fingerprints in some buckets. The reply is `listed`.
    case list(map: String, buckets: [UInt8])
    case listed([UInt64])
    /// Asks for entries by fingerprint. The reply is `fetched`.
    case fetch(map: String, [UInt64])
    /// The entries that the sender still has for the first `answered` fingerprints.
    case fetched([MapItem], answered: Int)

    static let bucketCount = 256
    /// A message has this many bytes of entries at most, or one entry.
    private static let itemBytesMax = 256 << 10
    private static let nameBytesMax = 64

    package var items: [MapItem] {
        switch self {
        case .broadcast(let items), .repair(let items), .fetched(let items, _): items
        case .stored, .compare, .differences, .list, .listed, .fetch: []
        }
    }

    /// The sender's `MapReplication.witnessSets`, in the first reply to a read or a write.
    package var witnessSets: [[PeerID]]? {
        switch self {
        case .stored(let sets), .differences(_, _, let sets): sets
        case .broadcast, .repair, .compare, .list, .listed, .fetch, .fetched: nil
        }
    }

    /// Returns the maps from which the requests of a comparison that begins with this one are answered.
    package func differing(among maps: [String: any ReplicaContents]) -> [String: any ReplicaContents] {
        guard case .compare(let checksums) = self else { return [:] }
        return maps.filter { name, map in checksums[name].map { $0 != map.checksum } ?? false }
    }

    /// Returns the reply to this request; nil if it is none.
    ///
    /// Maps that this node does not have are ignored.
    package func reply(
        from maps: [String: any ReplicaContents], isCurrent: Bool, witnessSets: [[PeerID]]
    ) -> MapMessage? {
        switch self {
        case .broadcast, .repair: return .stored(witnessSets: witnessSets)
        case .compare:
            let differences = differing(among: maps).sorted { $0.key < $1.key }.map { name, map in
                Difference(map: name, count: map.count, bucketChecksums: map.bucketChecksums)
            }
            return .differences(differences, isCurrent: isCurrent, witnessSets: witnessSets)
        case .list(let name, let buckets): return .listed(maps[name]?.fingerprints(in: buckets) ?? [])
        case .fetch(let name, let fingerprints):
            let (items, count) = Self.fitting(fingerprints[...], of: name, in: maps)
            return .fetched(items, answered: count)
        case .stored, .differences, .listed, .fetched: return nil
        }
    }

    /// Returns as few broadcasts as hold the items.
    static func broadcasts(of items: [MapItem]) -> [MapMessage] {
        var (messages, rest) = ([MapMessage](), items[...])
        while !rest.isEmpty {
            let (batch, count) = fitting(rest) { $0 }
            messages.append(.broadcast(batch))
            rest = rest.dropFirst(count)
        }
        return messages
    }

    /// Returns the entries of the first `count` fingerprints, which are as many as fit into a message.
    static func fitting(
        _ fingerprints: ArraySlice<UInt64>, of name: String, in maps: [String: any ReplicaContents]
    ) -> (items: [MapItem], count: Int) {
        let map = maps[name]
        return fitting(fingerprints) { map?.entry($0).map { MapItem(map: name, entry: $0) } }
    }

    private static func fitting<Source>(
        _ sources: ArraySlice<Source>, _ item: (Source) -> MapItem?
    ) -> (items: [MapItem], count: Int) {
        var (items, count, bytes) = ([MapItem](), 0, 0)
        for source in sources {
            if let next = item(source) {
                bytes += next.map.utf8.count + next.entry.count
                guard bytes <= itemBytesMax || items.isEmpty else { break }
                items.append(next)
            }
            count += 1
        }
        return (items, count)
    }
}

/// The wire form: a byte for the case, then its values. Lists start with their length.
extension MapMessage {
    package var encoded: [UInt8] {
        var writer = ByteWriter()
        func list<Element>(_ elements: [Element], _ write: (Element) -> Void) {
            writer.appendVarint(elements.count)
            for element in elements { write(element) }
        }
        func write(_ item: MapItem) {
            writer.append(text: item.map)
            writer.appendBlock(item.entry)
        }
        switch self {
        case .broadcast(let items):
            writer.append(UInt8(1))
            list(items, write)
        case .repair(let items):
            writer.append(UInt8(2))
            list(items, write)
        case .stored: writer.append(UInt8(3))
        case .compare(let checksums):
            writer.append(UInt8(4))
            list(checksums.sorted { $0.key < $1.key }) {
                writer.append(text: $0.key)
                writer.append($0.value)
            }
        case .differences(let differences, let isCurrent, _):
            writer.append(UInt8(5))
            list(differences) { difference in
                writer.append(text: difference.map)
                writer.append(UInt32(clamping: difference.count))
                for checksum in difference.bucketChecksums { writer.append(checksum) }
            }
            writer.append(UInt8(isCurrent ? 1 : 0))
        case .list(let map, let buckets):
            writer.append(UInt8(6))
            writer.append(text: map)
            writer.appendBlock(buckets)
        case .listed(let fingerprints):
            writer.append(UInt8(7))
            list(fingerprints) { writer.append($0) }
        case .fetch(let map, let fingerprints):
            writer.append(UInt8(8))
            writer.append(text: map)
            list(fingerprints) { writer.append($0) }
        case .fetched(let items, let answered):
            writer.append(UInt8(9))
            list(items, write)
            writer.append(UInt32(clamping: answered))
        }
        if let witnessSets { list(witnessSets) { set in list(set) { writer.append($0.rawValue) } } }
        return writer.bytes
    }

    /// Reads `encoded`.
    ///
    /// - Throws: `CodecError`.
    package init(decoding bytes: [UInt8]) throws {
        var reader = ByteReader(bytes)
        func list<Element>(limit: Int = .max, _ read: () throws -> Element) throws -> [Element] {
            let count = try reader.readVarint("length", limit: min(limit, bytes.count))
            return try (0..<count).map { _ in try read() }
        }
        func word() throws -> UInt64 { try reader.read(UInt64.self) }
        func name() throws -> String { try reader.readText("map", limit: Self.nameBytesMax) }
        func item() throws -> MapItem {
            MapItem(map: try name(), entry: try reader.readBlock("entry", limit: bytes.count))
        }
        func sets() throws -> [[PeerID]] {
            try list(limit: WitnessHistory.setsMax) {
                try list(limit: Quorums.witnessCount) { PeerID(rawValue: try word()) }
            }
        }
        func difference() throws -> Difference {
            Difference(
                map: try name(), count: Int(try reader.read(UInt32.self)),
                bucketChecksums: try (0..<Self.bucketCount).map { _ in try word() })
        }
        switch try reader.read(UInt8.self) {
        case 1: self = .broadcast(try list(item))
        case 2: self = .repair(try list(item))
        case 3: self = .stored(witnessSets: try sets())
        case 4: self = .compare(Dictionary(try list { (try name(), try word()) }) { $1 })
        case 5:
            self = .differences(
                try list(difference), isCurrent: try reader.read(UInt8.self) != 0, witnessSets: try sets())
        case 6: self = .list(map: try name(), buckets: try reader.readBlock("buckets", limit: Self.bucketCount))
        case 7: self = .listed(try list(word))
        case 8: self = .fetch(map: try name(), try list(word))
        case 9: self = .fetched(try list(item), answered: Int(try reader.read(UInt32.self)))
        default: throw CodecError.invalid(field: "kind")
        }
        try reader.finish()
    }
}

internal import CacheMap
internal import ClusterCache
internal import ClusterModel
internal import LayerTransfer
internal import OCI
internal import Sodium

/// The directory of an index file whose items are in separate objects, from which a lookup reads one block.
///
/// The first bits of an item's `position` are the number of its block. See docs/dev/formats.md.
struct IndexTable: Hashable, Sendable {
    /// The sums of some items.
    struct Totals: Hashable, Sendable {
        /// The size of the items before compression, in bytes.
        var itemBytes: Int64 = 0
        var itemCount: Int64 = 0
        /// The number of keys of cache records.
        var recordCount: Int64 = 0
        /// The size of the packs that no older table has.
        var packBytes: Int64 = 0

        static func + (left: Self, right: Self) -> Self {
            Totals(
                itemBytes: left.itemBytes + right.itemBytes, itemCount: left.itemCount + right.itemCount,
                recordCount: left.recordCount + right.recordCount, packBytes: left.packBytes + right.packBytes)
        }

        mutating func add(_ item: BucketItem, isNewKey: Bool) {
            itemBytes = itemBytes + Int64(item.encodedBytes)
            itemCount += 1
            if isNewKey, item.key.kind == .record { recordCount += 1 }
        }
    }

    /// The average size of a block before compression, at most.
    private static let blockBytes: Int64 = 16 << 10
    /// An object has 2 to the power of this many blocks, about 8 MiB.
    private static let objectBits = 9
    private static let bitsMax = 22
    /// One byte for each key, of which a short-lived node downloads all.
    private static let falseHits = FalseHitRate(oneIn: 45)

    /// The table has 2 to the power of this many blocks.
    let bits: Int
    var totals = Totals()
    /// The end of each block in its object; an empty block has no bytes.
    private var ends: [UInt32] = []
    /// Nil for a read-only key, whose holder could otherwise test guesses of other scopes' keys.
    private var filter: BloomFilter?

    /// Creates a table without blocks, for items of about this size.
    init(forItemBytes bytes: Int64) {
        bits = min(Self.bitsMax, Int64.bitWidth - (max(0, bytes - 1) / Self.blockBytes).leadingZeroBitCount)
    }

    var objectCount: Int { 1 << max(0, bits - Self.objectBits) }

    func block(of position: UInt64) -> Int { Int(position >> (UInt64.bitWidth - bits)) }

    func object(ofBlock block: Int) -> Int { block >> Self.objectBits }

    func blocks(ofObject object: Int) -> Range<Int> {
        object << Self.objectBits..<min(1 << bits, (object + 1) << Self.objectBits)
    }

    /// The positions of the items in an object.
    func positions(ofObject object: Int) -> ClosedRange<UInt64> {
        let shift = UInt64.bitWidth - objectCount.trailingZeroBitCount
        return UInt64(object) << shift...(UInt64(object) << shift) | ~(UInt64.max << shift)
    }

    /// The place of a block in its object.
    func range(ofBlock block: Int) -> Range<Int64> {
        Int64(block == blocks(ofObject: object(ofBlock: block)).lowerBound ? 0 : ends[block - 1])..<Int64(ends[block])
    }

    /// False if the table, whose file has this ID, lacks the key with this position; nil for a read-only key.
    func mayContain(_ position: UInt64, id: UInt64) -> Bool? { filter?.mayContain(position ^ id) }

    /// Adds the next block.
    mutating func appendBlock(bytes: Int) {
        ends.append((ends.count.isMultiple(of: 1 << Self.objectBits) ? 0 : ends.last ?? 0) + UInt32(bytes))
    }

    mutating func setKeys(_ positions: [UInt64], id: UInt64) {
        filter = BloomFilter(of: positions.lazy.map { $0 ^ id }, rate: Self.falseHits)
    }

    // MARK: The directory

    /// The form in an index file: an item with the sizes, and a secret one with the Bloom filter.
    var items: [BucketItem] {
        var writer = ByteWriter()
        writer.appendVarint(bits)
        for number in [totals.itemBytes, totals.itemCount, totals.recordCount, totals.packBytes] {
            writer.append(number: number)
        }
        for block in ends.indices { writer.appendVarint(range(ofBlock: block).count) }
        let key = BucketItem.Key(.table, Digest.of([]))
        let filter = filter.map { [UInt8($0.functions)] + $0.bits }
        return [(BucketItem.Access.everybody, writer.bytes), (.writers, filter)].compactMap { access, value in
            value.map { BucketItem(key, version: key.name, access: access, value: $0, at: 0) }
        }
    }

    /// Reads `items`, or throws `CodecError`.
    init(_ items: [BucketItem]) throws {
        var reader = ByteReader(items.first { $0.key.kind == .table && $0.access == .everybody }?.value ?? [])
        bits = try reader.readVarint("bits", limit: Self.bitsMax)
        totals = Totals(
            itemBytes: try reader.readNumber(), itemCount: try reader.readNumber(),
            recordCount: try reader.readNumber(), packBytes: try reader.readNumber(limit: 1 << 56))
        for block in 0..<1 << bits {
            let start = block.isMultiple(of: 1 << Self.objectBits) ? 0 : Int(ends[block - 1])
            appendBlock(bytes: try reader.readVarint("block", limit: Int(Int32.max) - start))
        }
        try reader.finish()
        guard let bytes = items.first(where: { $0.key.kind == .table && $0.access == .writers })?.value else { return }
        guard let functions = bytes.first, (1...BloomFilter.functionsMax).contains(Int(functions)) else {
            throw CodecError.invalid(field: "filter")
        }
        filter = BloomFilter(functions: Int(functions), bits: Array(bytes.dropFirst()))
    }

    // MARK: Blocks

    /// Returns a block: a signature, the list of its sections' readers, and the sections.
    ///
    /// The list is secret, because the scopes in a block would tell something about their keys.
    static func seal(
        _ items: [BucketItem], asBlock block: Int, of name: IndexFile.Name, with key: BucketKey, coder: ZstdCoder
    ) throws -> [UInt8] {
        guard !items.isEmpty else { return [] }
        var (readers, sections, body) = (ByteWriter(), ByteWriter(), ByteWriter())
        for (access, items) in Dictionary(grouping: items, by: \.access) {
            var section = ByteWriter()
            for item in items { item.encode(to: &section) }
            access.encode(to: &readers)
            sections.appendBlock(try key.cipher(toWrite: access).seal(section.bytes, with: coder))
        }
        body.appendBlock(try key.cipher(toWrite: .writers).seal(readers.bytes, with: coder))
        body.append(contentsOf: sections.bytes)
        return key.signing(body.bytes, as: "\(name) block \(block)")
    }

    /// Verifies a block and returns the items that the key may read, or throws `CodecError`.
    static func open(
        _ bytes: ArraySlice<UInt8>, asBlock block: Int, of name: IndexFile.Name, with key: BucketKey
    ) throws -> [BucketItem] {
        guard !bytes.isEmpty else { return [] }
        var body = ByteReader(Array(try key.verifying(bytes, as: "\(name) block \(block)")))
        var readers = ByteReader(try key.open(body.readBlock("readers", limit: bytes.count)[...], for: .writers))
        var items: [BucketItem] = []
        while body.remaining > 0 {
            let sealed = try body.readBlock("section", limit: bytes.count)[...]
            if key.signer != nil {
                let access = try BucketItem.Access(from: &readers)
                items += try BucketItem.list(decoding: key.open(sealed, for: access), access: access)
            }
            for access in key.readOnlyAccesses {
                items += try BucketItem.list(decoding: (try? key.open(sealed, for: access)) ?? [], access: access)
            }
        }
        return items
    }
}

extension BucketItem.Key {
    var isContent: Bool { kind == .layer || kind == .blob }

    /// A hash that orders the items of a table.
    ///
    /// Layers and blobs take the first eighth, so a scan knows them when it reaches the items that need them.
    var position: UInt64 {
        let hash = name.bytes.reduce(UInt64(kind.rawValue)) { ($0 ^ UInt64($1)) &* 0x100_0000_01b3 }
        let eighth = SplitMix64.mix(hash) >> 3
        return isContent ? eighth : 1 << 61 + 7 * eighth
    }
}

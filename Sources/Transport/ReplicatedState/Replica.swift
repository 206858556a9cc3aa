package import ClusterModel

/// A `Replica` as comparisons read it, without the type of its entries.
///
/// A *fingerprint* is a hash of one version of an entry. Its first byte is the number of its *bucket*.
package protocol ReplicaContents: Sendable {
    var count: Int { get }
    /// The XOR of all fingerprints.
    var checksum: UInt64 { get }
    /// The XOR of the fingerprints of each bucket.
    var bucketChecksums: [UInt64] { get }

    /// Returns the fingerprints of some buckets, in ascending order.
    func fingerprints(in buckets: [UInt8]) -> [UInt64]
    func contains(_ fingerprint: UInt64) -> Bool
    /// Returns the encoded entry; nil if the replica does not have that version.
    func entry(_ fingerprint: UInt64) -> [UInt8]?
}

/// One node's copy of one map: the table, its checksums, and the changes that its file lacks.
package struct Replica<Entry: ReplicatedEntry>: ReplicaContents {
    /// The most removed entries that are remembered, in about 6 MB.
    private static var removedMax: Int { 65_536 }
    /// The obsolete records that a file may have beyond one for each entry, so that small files are rarely rewritten.
    private static var spareRecords: Int { 256 }

    package private(set) var table = Entry.Table()
    package private(set) var checksum: UInt64 = 0
    package private(set) var bucketChecksums = [UInt64](repeating: 0, count: MapMessage.bucketCount)
    /// Whether the file had records that could not be read, which a crash during an append also causes.
    package private(set) var wasDamaged = false

    private let appends: Bool
    private var keys: [UInt64: Entry.Key] = [:]
    private var removed = BoundedCache<UInt64, Void>(capacity: removedMax)
    private var unwritten: [MapFile.Record] = []
    /// The number of records in the file; nil if there is no intact file to append to.
    private var recordCount: Int?
    private var hasFailedWrite = false

    /// Reads a map's file, or starts empty if there is none.
    ///
    /// Without `appends`, each write replaces the file, so a crash never causes `wasDamaged`.
    package init(file: [UInt8]? = nil, appends: Bool = true) {
        self.appends = appends
        guard let file else { return }
        let (records, isIntact) = MapFile.records(of: file, appends: appends)
        wasDamaged = !isIntact
        for record in records {
            if record.entry.isEmpty {
                drop(record.fingerprint)
            } else if let entry = try? Entry(decoding: record.entry) {
                _ = insert(entry)
            } else {
                wasDamaged = true
            }
        }
        recordCount = wasDamaged ? nil : records.count
    }

    package var count: Int { keys.count }

    package func fingerprints(in buckets: [UInt8]) -> [UInt64] {
        var isWanted = [Bool](repeating: false, count: MapMessage.bucketCount)
        for bucket in buckets { isWanted[Int(bucket)] = true }
        return keys.keys.filter { isWanted[Int($0 >> 56)] }.sorted()
    }

    package func contains(_ fingerprint: UInt64) -> Bool { keys[fingerprint] != nil }

    package func entry(_ fingerprint: UInt64) -> [UInt8]? { keys[fingerprint].flatMap { table[$0] }?.encoded }

    // MARK: Changes

    /// Keeps the entries that supersede the table's, and returns them.
    ///
    /// `isNews` is false if this node had removed them all before. Passing those on would keep expired entries in
    /// circulation, because nodes remove them at different times.
    @discardableResult
    package mutating func merge(_ entries: [Entry]) -> (added: [Entry], isNews: Bool) {
        var (added, isNews) = ([Entry](), false)
        for entry in entries {
            guard let record = insert(entry) else { continue }
            unwritten.append(record)
            added.append(entry)
            isNews = isNews || removed[record.fingerprint] == nil
        }
        return (added, isNews)
    }

    /// Drops entries from this replica only, unless they were replaced since.
    package mutating func remove(_ entries: [Entry]) {
        for entry in entries {
            let fingerprint = MapFile.fingerprint(of: entry.encoded)
            guard contains(fingerprint) else { continue }
            drop(fingerprint)
            unwritten.append(MapFile.Record(fingerprint: fingerprint, entry: []))
            removed[fingerprint] = ()
        }
    }

    private mutating func insert(_ entry: Entry) -> MapFile.Record? {
        let old = table[entry.key]
        guard !table.merge([entry]).isEmpty else { return nil }
        if let old { index(nil, as: MapFile.fingerprint(of: old.encoded)) }
        let bytes = entry.encoded
        let record = MapFile.Record(fingerprint: MapFile.fingerprint(of: bytes), entry: bytes)
        index(entry.key, as: record.fingerprint)
        return record
    }

    private mutating func drop(_ fingerprint: UInt64) {
        guard let key = keys[fingerprint], let entry = table[key] else { return }
        table.remove([entry])
        index(nil, as: fingerprint)
    }

    /// Adds a fingerprint, or removes it if `key` is nil.
    private mutating func index(_ key: Entry.Key?, as fingerprint: UInt64) {
        keys[fingerprint] = key
        checksum ^= fingerprint
        bucketChecksums[Int(fingerprint >> 56)] ^= fingerprint
    }

    // MARK: Storage

    /// Returns the write that brings the file up to date; nil if it is.
    ///
    /// Writes must happen in order, and a failure must be reported with `writeFailed` before the next is taken.
    package mutating func takeWrite() -> MapFile.Write? {
        guard !unwritten.isEmpty || hasFailedWrite else { return nil }
        let records = unwritten
        unwritten = []
        hasFailedWrite = false
        if appends, let stored = recordCount, stored + records.count <= 2 * count + Self.spareRecords {
            recordCount = stored + records.count
            return .append(MapFile.encoded(records))
        }
        recordCount = count
        return .replace(self)
    }

    /// Makes the next write replace the file, which may end in a part of a record.
    package mutating func writeFailed() {
        recordCount = nil
        hasFailedWrite = true
    }
}

package import ClusterKeys
internal import GoFormats

/// The ring of real keys.
package typealias ClusterKeyRing = KeyRing<ClusterKey>

extension ClusterKey: RingKey {}

extension KeyRing where Key == ClusterKey {
    static var mapKeyBytes: Int { 16 }
    /// The maximum size of a key file: four keys with comments.
    private static var fileBytesMax: Int { 16 << 10 }

    /// A ring of one or more keys.
    package init(primary: ClusterKey, others: [ClusterKey] = []) {
        precondition(others.count < Self.keysMax, "at most \(Self.keysMax) keys, got \(others.count + 1)")
        self.init(
            entries: [Entry(key: primary, generation: 1)] + others.map { Entry(key: $0) },
            mapKey: Self.mapKey(from: primary))
    }

    private static func mapKey(from first: ClusterKey) -> [UInt8] {
        Array(KeyedHash.hash(Array("cache map hash".utf8), key: first.secret).prefix(mapKeyBytes))
    }

    /// Reads a key file: one base64 key per line, the primary key first.
    ///
    /// Blank lines and lines that begin with `#` are skipped. A file that group or others may read or write is refused.
    package init(file path: String) throws {
        let content = try SecretFile.read(path, bytesMax: Self.fileBytesMax)
        var keys: [ClusterKey] = []
        for (index, line) in try TextFile.lines(of: content, named: path).enumerated() {
            let text: String = line.filter { !$0.isWhitespace }
            guard !text.isEmpty, !text.hasPrefix("#") else { continue }
            keys.append(try ClusterKey(base64: text, place: "\(path), line \(index + 1)"))
        }
        guard let first = keys.first, keys.count <= Self.keysMax else {
            throw SodiumError.malformed(
                what: "holds \(keys.count) keys", place: path,
                remedy: "put 1 to \(Self.keysMax) keys into it, one per line; `peerbuild keygen` makes them")
        }
        self.init(primary: first, others: Array(keys.dropFirst()))
    }

    /// Reads a key file, which the first of several processes creates with a random key.
    package static func loadOrCreate(file path: String) throws -> ClusterKeyRing {
        if !SecretFile.exists(path) {
            try SecretFile.create(Array("\(try ClusterKey.generate().base64)\n".utf8), at: path)
        }
        return try ClusterKeyRing(file: path)
    }

    /// The key that encrypts.
    package var primary: ClusterKey { entries[0].key }

    /// All keys that decrypt: the primary first, the retired ones last.
    package var keys: [ClusterKey] { entries.map(\.key) }
}

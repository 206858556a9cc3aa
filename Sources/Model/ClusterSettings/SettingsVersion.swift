internal import ClusterModel
package import OCI

/// One version of the cluster's settings: an entry of a replicated map that never changes, keyed by its hash.
package struct SettingsVersion: ReplicatedEntry, Hashable {
    /// Enough for some thousand scope tables; each change rewrites the file with all versions.
    package static let textBytesMax: Int = 256 << 10
    private static let authorBytesMax: Int = 1_024
    private static let format: UInt8 = 1

    package let key: Digest
    /// The parent's number plus one.
    package let number: UInt64
    /// Nil for the first version.
    package let parent: Digest?
    /// The lost versions that its author's node knew, which are no longer reported.
    package let acknowledged: [Digest]
    /// The client's name, escaped as in the audit log.
    package let author: String
    /// Unix seconds; it is only shown, and decides nothing.
    package let time: Int64
    package let text: String
    package let encoded: [UInt8]

    init(after parent: SettingsVersion?, acknowledged: [Digest], author: String, time: Int64, text: String) {
        number = (parent?.number ?? 0) + 1
        self.parent = parent?.key
        self.acknowledged = acknowledged
        self.author = author
        self.time = time
        self.text = text
        var writer: ByteWriter = ByteWriter()
        writer.append(Self.format)
        writer.append(number)
        if let parent { writer.append(contentsOf: parent.key.bytes) }
        writer.appendVarint(acknowledged.count)
        for digest in acknowledged { writer.append(contentsOf: digest.bytes) }
        writer.append(text: author)
        writer.append(UInt64(bitPattern: time))
        writer.append(text: text)
        encoded = writer.bytes
        key = Digest.of(encoded)
    }

    package init(decoding bytes: [UInt8]) throws {
        var reader: ByteReader = ByteReader(bytes)
        guard try reader.read(UInt8.self) == Self.format else { throw CodecError.invalid(field: "format") }
        number = try reader.read()
        guard (1..<UInt64.max >> 1).contains(number) else { throw CodecError.outOfRange(field: "number") }
        parent = number > 1 ? try reader.readDigest() : nil
        let count: Int = try reader.readVarint("acknowledged", limit: SettingsHistory.versionsMax)
        acknowledged = try (0..<count).map { _ in try reader.readDigest() }
        author = try reader.readText("author", limit: Self.authorBytesMax)
        time = Int64(bitPattern: try reader.read(UInt64.self))
        text = String(decoding: try reader.readBlock("text", limit: Self.textBytesMax), as: UTF8.self)
        try reader.finish()
        encoded = bytes
        key = Digest.of(bytes)
    }

    package func supersedes(_ other: Self) -> Bool { false }

    /// Whether it is the current one where both are known: the higher number wins, and then the higher hash.
    package func outranks(_ other: Self) -> Bool { (number, key) > (other.number, other.key) }

    /// The number and the start of the hash, for messages.
    package var name: String { "version \(number) (\(key.hex.prefix(12)))" }
}

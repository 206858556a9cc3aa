package import ClusterCache
internal import ClusterModel
internal import OCI

/// One object of the index, which is the union of all such objects; see docs/dev/formats.md.
package struct IndexFile: Hashable, Sendable {
    /// `FORMAT-KEY-ID.KIND`, such as `1-0a1b2c3d-5e6f.items`.
    package struct Name: Hashable, Sendable, CustomStringConvertible {
        enum Kind: String, Sendable {
            case items
            /// The items that a garbage collection has kept.
            case base
            /// Entries of replicated maps, whose loss makes the items unusable.
            case removals
        }

        var format = IndexFile.format
        let fingerprint: String
        let id: UInt64
        let kind: Kind

        package var description: String { "\(format)-\(fingerprint)-\(String(id, radix: 16)).\(kind.rawValue)" }
    }

    /// The format of packs, and of files that contain their items.
    static let format = 1
    /// The format of files with a `table`.
    static let tableFormat = 2
    static let bytesMax = 256 << 20
    /// Items are compressed in sections of about this size.
    private static let sectionBytes = 4 << 20

    /// A Unix time in seconds.
    var created: Int64 = 0
    /// The files of removals that the writer had read.
    var requires: [UInt64] = []
    /// The earlier files of removals whose entries this one has, newest first.
    var replaces: [UInt64] = []
    /// The files of removals that the writer knew to be lost, with the Unix second at which that was first seen.
    var lost: [UInt64: Int64] = [:]
    /// Without those that the reader's key cannot decrypt.
    package var items: [BucketItem] = []
    /// The directory of further items, which are in other objects.
    var table: IndexTable?

    /// The size of all its items before compression.
    var itemBytes: Int64 { items.reduce(table?.totals.itemBytes ?? 0) { $0 + Int64($1.encodedBytes) } }

    /// Returns the object: a signature of its name and of the frame that follows it.
    func sealed(as name: Name, with key: BucketKey) throws -> [UInt8] {
        let plain = try encoded { try key.cipher(toWrite: $0).seal($1) }
        return key.signing(try key.cipher(toWrite: .everybody).seal(plain), as: name.description)
    }

    /// Returns the plain form, in which `seal` has encrypted each section of items.
    package func encoded(seal: (BucketItem.Access, [UInt8]) throws -> [UInt8]) rethrows -> [UInt8] {
        var writer = ByteWriter()
        writer.append(number: created)
        for ids in [requires, replaces] { writer.append(list: ids) { $0.append($1) } }
        writer.append(list: lost.sorted { $0.key < $1.key }) { writer, entry in
            writer.append(entry.key)
            writer.append(number: entry.value)
        }
        for (access, items) in Dictionary(grouping: items + (table?.items ?? []), by: \.access) {
            var section = ByteWriter()
            for (position, item) in items.enumerated() {
                item.encode(to: &section)
                guard section.bytes.count >= Self.sectionBytes || position == items.count - 1 else { continue }
                access.encode(to: &writer)
                writer.appendBlock(try seal(access, exchange(&section, with: ByteWriter()).bytes))
            }
        }
        return writer.bytes
    }
}

extension IndexFile {
    /// Verifies and decrypts an object, or throws `CodecError`.
    init(opening bytes: [UInt8], named name: Name, with key: BucketKey) throws {
        let frame = try key.verifying(bytes[...], as: name.description)
        try self.init(decoding: key.open(frame, for: .everybody)) { try key.open($1[...], for: $0) }
    }

    /// Reads the plain form; `open` decrypts a section, or returns no bytes to skip it.
    package init(decoding bytes: [UInt8], open: (BucketItem.Access, [UInt8]) throws -> [UInt8]) throws {
        var reader = ByteReader(bytes)
        created = try reader.readNumber()
        requires = try reader.readList { try $0.read(UInt64.self) }
        replaces = try reader.readList { try $0.read(UInt64.self) }
        lost = Dictionary(
            try reader.readList { (try $0.read(UInt64.self), try $0.readNumber()) }, uniquingKeysWith: min)
        while reader.remaining > 0 {
            let access = try BucketItem.Access(from: &reader)
            let section = try open(access, reader.readBlock("section", limit: bytes.count))
            items += try BucketItem.list(decoding: section, access: access)
        }
        guard items.contains(where: { $0.key.kind == .table }) else { return }
        table = try IndexTable(items)
        items.removeAll { $0.key.kind == .table }
    }
}

extension IndexFile.Name {
    /// Returns nil for the name of any other object.
    package init?(_ text: String) {
        let parts = text.split { $0 == "-" || $0 == "." }
        guard parts.count == 4, let format = Int(parts[0]), let id = UInt64(parts[2], radix: 16),
            let kind = Kind(rawValue: String(parts[3]))
        else { return nil }
        self.init(format: format, fingerprint: String(parts[1]), id: id, kind: kind)
        guard description == text else { return nil }
    }
}

extension BucketItem {
    /// About the size of its encoding.
    var encodedBytes: Int { 88 + value.count + 33 * contents.count }

    static func list(decoding bytes: [UInt8], access: Access) throws -> [BucketItem] {
        var (reader, items) = (ByteReader(bytes), [BucketItem]())
        while reader.remaining > 0 { items.append(try BucketItem(from: &reader, access: access)) }
        return items
    }

    func encode(to writer: inout ByteWriter) {
        writer.append(list: [key] + contents) { writer, key in
            writer.append((key.kind == .build ? .export : key.kind).rawValue)
            writer.append(key.name)
        }
        writer.append(version)
        writer.appendBlock(value)
        for time in [created, lastUsed] { writer.append(number: time) }
        // The format has a list of nodes here, which only version 0.2.0 has filled.
        writer.append(list: [PeerID]()) { _, _ in }
    }

    private init(from reader: inout ByteReader, access: Access) throws {
        let keys = try reader.readList { reader in
            guard let kind = Kind(rawValue: try reader.read()) else { throw CodecError.invalid(field: "kind") }
            let name = try reader.readDigest()
            return Key(kind == .export && name.bytes.starts(with: Key.buildPrefix) ? .build : kind, name)
        }
        guard let key = keys.first else { throw CodecError.invalid(field: "key") }
        self.init(
            key, version: try reader.readDigest(), access: access,
            value: try reader.readBlock("value", limit: reader.remaining),
            at: try reader.readNumber())
        contents = Array(keys.dropFirst())
        lastUsed = try reader.readNumber()
        _ = try reader.readList { (try $0.read(UInt64.self), try $0.readNumber(limit: .max)) }
    }
}

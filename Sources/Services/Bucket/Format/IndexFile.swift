package import ClusterCache
internal import ClusterModel
internal import OCI
internal import Sodium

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

    static let format = 1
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

    /// Returns the object: a signature of its name and of the frame that follows it.
    func sealed(as name: Name, with key: BucketKey) throws -> [UInt8] {
        func cipher(_ access: BucketItem.Access) throws -> FrameCipher {
            guard key.signer != nil, let secret = key.secret(for: access) else {
                preconditionFailure("a read-only key writes \(name)")
            }
            return try FrameCipher(secret)
        }
        let frame = try cipher(.everybody).seal(encoded { try cipher($0).seal($1) })
        return (key.signer?.sign(Self.signedText(name, frame[...])) ?? []) + frame
    }

    private static func signedText(_ name: Name, _ frame: ArraySlice<UInt8>) -> [UInt8] {
        Array("peerbuild index \(name) \(frame.withUnsafeBytes { Digest.of($0) })".utf8)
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
        for (access, items) in Dictionary(grouping: items, by: \.access) {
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
        func open(_ access: BucketItem.Access, _ frame: ArraySlice<UInt8>) throws -> [UInt8] {
            try key.secret(for: access).map { try FrameCipher($0).open(frame, bytesMax: Self.bytesMax) } ?? []
        }
        let (signature, frame) = (
            bytes.prefix(NodeIdentity.signatureBytes), bytes.dropFirst(NodeIdentity.signatureBytes)
        )
        guard NodeIdentity.verify(Array(signature), of: Self.signedText(name, frame), publicKey: key.publicKey) else {
            throw CodecError.invalid(field: "signature")
        }
        try self.init(decoding: open(.everybody, frame)) { try open($0, $1[...]) }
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
            var section = ByteReader(try open(access, reader.readBlock("section", limit: bytes.count)))
            while section.remaining > 0 { items.append(try BucketItem(from: &section, access: access)) }
        }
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
    /// About the memory that it takes in an index.
    var footprint: Int { 400 + value.count + 40 * contents.count + 32 * writers.count }

    fileprivate func encode(to writer: inout ByteWriter) {
        writer.append(list: [key] + contents) { writer, key in
            writer.append(key.kind.rawValue)
            writer.append(key.name)
        }
        writer.append(version)
        writer.appendBlock(value)
        for time in [created, lastUsed] { writer.append(number: time) }
        writer.append(list: writers.sorted { $0.key < $1.key }) { writer, entry in
            writer.append(entry.key.rawValue)
            writer.append(number: entry.value)
        }
    }

    fileprivate init(from reader: inout ByteReader, access: Access) throws {
        let keys = try reader.readList { reader in
            guard let kind = Kind(rawValue: try reader.read()) else { throw CodecError.invalid(field: "kind") }
            return Key(kind, try reader.readDigest())
        }
        guard let key = keys.first else { throw CodecError.invalid(field: "key") }
        self.init(
            key, version: try reader.readDigest(), access: access,
            value: try reader.readBlock("value", limit: reader.remaining),
            at: try reader.readNumber())
        (contents, lastUsed) = (Array(keys.dropFirst()), try reader.readNumber())
        writers = Dictionary(
            try reader.readList { (PeerID(rawValue: try $0.read()), try $0.readNumber(limit: .max)) },
            uniquingKeysWith: max)
    }
}

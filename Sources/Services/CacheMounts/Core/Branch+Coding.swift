package import ClusterModel
internal import OCI

/// The form of a branch in its state file (docs/dev/formats.md).
extension BranchRecord {
    package var encoded: [UInt8] {
        var writer = ByteWriter()
        mount.encode(to: &writer)
        writer.append(UInt8((directory == nil ? 0 : 1) | (snapshot == nil ? 0 : 2) | (isSynced ? 4 : 0)))
        directory?.encode(to: &writer)
        snapshot?.history.encode(to: &writer)
        if let snapshot { writer.append(layer: snapshot.layer) }
        return writer.bytes
    }

    package init(decoding bytes: [UInt8]) throws {
        var reader = ByteReader(bytes)
        self.init(mount: try MountName(from: &reader))
        let flags = try reader.read(UInt8.self)
        isSynced = flags & 4 != 0
        if flags & 1 != 0 { directory = try MountHistory(from: &reader) }
        if flags & 2 != 0 {
            snapshot = MountSnapshot(history: try MountHistory(from: &reader), layer: try reader.readLayer())
        }
        try reader.finish()
    }
}

/// The form of an offer between nodes and in the bucket; the reader knows its holder.
extension BranchOffer {
    /// The value of version 0.2.0 in the bucket starts with 64, the length of a key.
    private static let format: UInt8 = 1

    package var encoded: [UInt8] {
        var writer = ByteWriter()
        writer.append(Self.format)
        writer.append(branch)
        history.encode(to: &writer)
        switch state {
        case .snapshot(let layer):
            writer.append(UInt8(0))
            writer.append(layer: layer)
        case .idle: writer.append(UInt8(1))
        case .busy: writer.append(UInt8(2))
        case .uncopyable(let reason):
            writer.append(UInt8(3))
            writer.append(shortened: reason)
        }
        return writer.bytes
    }

    package init(decoding bytes: [UInt8], from holder: Holder) throws {
        var reader = ByteReader(bytes)
        guard try reader.read(UInt8.self) == Self.format else { throw CodecError.invalid(field: "format") }
        self.init(
            holder: holder, branch: try reader.readBranch(), history: try MountHistory(from: &reader), state: .idle)
        switch try reader.read(UInt8.self) {
        case 0: state = .snapshot(try reader.readLayer())
        case 1: break
        case 2: state = .busy
        case 3: state = .uncopyable(try reader.readShortened())
        default: throw CodecError.invalid(field: "state")
        }
        try reader.finish()
    }
}

extension MountName {
    func encode(to writer: inout ByteWriter) {
        writer.append(contentsOf: key.bytes)
        writer.append(shortened: id)
        writer.append(text: scope.path)
    }

    init(from reader: inout ByteReader) throws {
        self.init(key: try reader.readDigest(), id: try reader.readShortened(), scope: try reader.readScope())
    }
}

extension ByteWriter {
    mutating func append(_ branch: BranchID) {
        append(contentsOf: branch.key.bytes)
        append(branch.number)
    }

    mutating func append(layer: LayerDescriptor) {
        append(contentsOf: layer.id.bytes)
        append(UInt64(layer.bytes))
    }

    mutating func append(shortened text: String) { appendBlock(text.utf8.prefix(MountName.idBytesMax)) }
}

extension ByteReader {
    mutating func readBranch() throws -> BranchID { BranchID(key: try readDigest(), number: try read()) }

    mutating func readLayer() throws -> LayerDescriptor {
        let (id, bytes) = (try readDigest(), try read(UInt64.self))
        guard bytes <= LayerDescriptor.bytesMax else { throw CodecError.outOfRange(field: "size") }
        return LayerDescriptor(id: id, bytes: Int64(bytes))
    }

    mutating func readScope() throws -> CacheScope {
        guard let scope = CacheScope(try readText("scope", limit: remaining)) else {
            throw CodecError.invalid(field: "scope")
        }
        return scope
    }

    mutating func readShortened() throws -> String {
        String(decoding: try readBlock("text", limit: MountName.idBytesMax), as: UTF8.self)
    }
}

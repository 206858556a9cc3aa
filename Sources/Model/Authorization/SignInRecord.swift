package import ClusterModel

/// A finished sign-in or an approved device code, which all nodes remember until it expires.
///
/// It makes a sign-in's code valid once, and a sign-out valid everywhere. Only people whom a rule admits cause one.
package struct SignInRecord: ReplicatedEntry, Hashable {
    /// The most records of one person, who could otherwise keep all others from signing in.
    package static let perNameMax = 200
    private static let textBytesMax = 1_024
    private static let approvalBytesMax = 64 << 10

    package let key: String
    package let name: String
    /// The Unix time after which every node drops it.
    package let expiry: Int
    /// Whether the person has signed out, or the device has got its certificate.
    package private(set) var hasEnded = false
    /// What a device gets, encrypted; empty for a sign-in to the dashboard.
    package private(set) var approval: [UInt8]

    package init(key: String, name: String, expiry: Int, approval: [UInt8] = []) {
        self.key = key
        self.name = name
        self.expiry = expiry
        self.approval = approval
    }

    package init(decoding bytes: [UInt8]) throws {
        var reader = ByteReader(bytes)
        key = String(decoding: try reader.readBlock("key", limit: Self.textBytesMax), as: UTF8.self)
        name = String(decoding: try reader.readBlock("name", limit: Self.textBytesMax), as: UTF8.self)
        expiry = Int(try reader.read(UInt32.self))
        hasEnded = try reader.read(UInt8.self) != 0
        approval = try reader.readBlock("approval", limit: Self.approvalBytesMax)
        try reader.finish()
    }

    package var encoded: [UInt8] {
        var writer = ByteWriter()
        writer.appendBlock(Array(key.utf8))
        writer.appendBlock(Array(name.utf8))
        writer.append(UInt32(clamping: expiry))
        writer.append(UInt8(hasEnded ? 1 : 0))
        writer.appendBlock(approval)
        return writer.bytes
    }

    /// The version that supersedes all that have not ended.
    package var ended: Self {
        var record = self
        record.hasEnded = true
        record.approval = []
        return record
    }

    package func supersedes(_ other: Self) -> Bool {
        hasEnded != other.hasEnded ? hasEnded : other.encoded.lexicographicallyPrecedes(encoded)
    }
}

extension EntryTable<SignInRecord> {
    /// Throws unless the record is new and there is room for it.
    package func admit(_ record: SignInRecord) throws(LoginError) {
        guard self[record.key] == nil else { throw .denied("the code was used before; sign in again") }
        guard entries.count(where: { $0.name == record.name }) < SignInRecord.perNameMax else {
            throw .denied("\(record.name) has \(SignInRecord.perNameMax) recent sign-ins; wait until some expire")
        }
        guard entries.count < StateLimit.signIns.capacity else {
            throw .unavailable(
                "the cluster has \(entries.count) sign-ins; have an administrator lower login.session-ttl")
        }
    }
}

package import ClusterModel

/// What the cluster knows of a token for `peerbuild join`; it has no secret.
///
/// The hashes are keyed with the key ring's map key. That survives rotations, and the removal of a node replaces it. So a
/// removal revokes every token at once, also one that an intruder has hidden at a node that is down.
package struct JoinTokenRecord: ReplicatedEntry, Hashable {
    package enum Kind: UInt8, Sendable {
        case singleUse, reusable
        /// For a single machine, which also gets the CA's key.
        case signer

        package var name: String { ["single-use", "reusable", "signer"][Int(rawValue)] }
    }

    package enum State: String, Sendable {
        case valid, used, expired, revoked
    }

    package static let hostsMax: Int = 16
    private static let format: UInt8 = 1

    /// The token's ID, which is public.
    package let key: String
    package let kind: Kind
    package let secretHash: [UInt8]
    /// A hash of the ID, which shows without the secret whether the map key is still the same.
    package let keyMark: [UInt8]
    /// In Unix seconds.
    package let expiry: Int64
    /// The names in the certificates of its machines.
    package let hosts: [String]
    /// The client's name, escaped as in the audit log.
    package let creator: String
    /// The only node that redeems it, which therefore needs no consensus; nil for a reusable token.
    package let signer: PeerID?
    /// The public identity key of the machine that has redeemed it; empty until then, and for a reusable token.
    package var usedBy: [UInt8] = []
    package var isRevoked: Bool = false

    package init(
        id: String, kind: Kind, secretHash: [UInt8], keyMark: [UInt8], expiry: Int64, hosts: [String], creator: String,
        signer: PeerID
    ) {
        key = id
        self.kind = kind
        self.secretHash = secretHash
        self.keyMark = keyMark
        self.expiry = expiry
        self.hosts = hosts
        self.creator = creator
        self.signer = kind == .reusable ? nil : signer
    }

    /// Returns its state at a Unix time; `keyMark` is that of its ID under the current map key.
    package func state(keyMark: [UInt8], at now: Int64) -> State {
        if isRevoked || keyMark != self.keyMark { return .revoked }
        if now >= expiry { return .expired }
        return usedBy.isEmpty ? .valid : .used
    }

    /// Returns the record after a machine, which has proved the secret and its identity, has redeemed it at `node`.
    ///
    /// That machine may repeat the request, because it may have lost the response.
    package func redeemed(
        by identity: [UInt8], at node: PeerID, keyMark: [UInt8], now: Int64
    ) throws(LoginError) -> JoinTokenRecord {
        let remedy: String = "create another one with `peerbuild token create`"
        switch state(keyMark: keyMark, at: now) {
        case .revoked: throw .denied("the token \(key) is revoked; \(remedy)")
        case .expired: throw .denied("the token \(key) has expired; \(remedy)")
        case .used where usedBy != identity: throw .denied("another machine has used the token \(key); \(remedy)")
        case .used, .valid: break
        }
        guard let signer else { return self }
        guard signer == node else { throw .denied("only the node \(signer) redeems the token \(key); \(remedy)") }
        var used: JoinTokenRecord = self
        used.usedBy = identity
        return used
    }

    /// A revocation wins over a use, and both win over the new token.
    package func supersedes(_ other: Self) -> Bool {
        guard isRevoked == other.isRevoked else { return isRevoked }
        guard usedBy.isEmpty == other.usedBy.isEmpty else { return other.usedBy.isEmpty }
        return other.encoded.lexicographicallyPrecedes(encoded)
    }

    package var encoded: [UInt8] {
        var writer: ByteWriter = ByteWriter()
        writer.append(Self.format)
        writer.append(text: key)
        writer.append(kind.rawValue)
        writer.appendBlock(secretHash)
        writer.appendBlock(keyMark)
        writer.append(UInt64(clamping: expiry))
        writer.appendVarint(hosts.count)
        for host in hosts { writer.append(text: host) }
        writer.append(text: creator)
        if let signer { writer.append(signer.rawValue) }
        writer.appendBlock(usedBy)
        writer.append(UInt8(isRevoked ? 1 : 0))
        return writer.bytes
    }

    package init(decoding bytes: [UInt8]) throws {
        var reader: ByteReader = ByteReader(bytes)
        guard try reader.read(UInt8.self) == Self.format else { throw CodecError.invalid(field: "format") }
        key = try reader.readText("id", limit: 64)
        guard let kind = Kind(rawValue: try reader.read()) else { throw CodecError.invalid(field: "kind") }
        self.kind = kind
        secretHash = try reader.readBlock("secret hash", limit: 64)
        keyMark = try reader.readBlock("key mark", limit: 64)
        expiry = Int64(clamping: try reader.read(UInt64.self))
        let count: Int = try reader.readVarint("hosts", limit: Self.hostsMax)
        hosts = try (0..<count).map { _ in try reader.readText("host", limit: 255) }
        creator = try reader.readText("creator", limit: 1_024)
        signer = kind == .reusable ? nil : PeerID(rawValue: try reader.read())
        usedBy = try reader.readBlock("used by", limit: 64)
        isRevoked = try reader.read(UInt8.self) != 0
        try reader.finish()
    }
}

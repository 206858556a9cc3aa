internal import ClusterModel
package import Sodium

/// A node's statement of who it is, for one TLS connection.
///
/// | size | field |
/// | --- | --- |
/// | 1 | protocol number |
/// | 1 | role |
/// | 32 | Ed25519 public key |
/// | 8 | boot ID |
/// | 64 | signature of a label, the connection's exported value and the fields above |
///
/// The layout stays the same in later protocols, so that two nodes can tell each other their numbers.
package struct IdentityProof {
    private static let fieldBytes: Int = 2 + NodeIdentity.publicKeyBytes + 8
    static let byteCount: Int = fieldBytes + NodeIdentity.signatureBytes

    let protocolNumber: UInt8
    let role: Handshake.Role
    let publicKey: [UInt8]
    let bootID: UInt64

    package init(protocolNumber: UInt8, role: Handshake.Role, publicKey: [UInt8], bootID: UInt64) {
        self.protocolNumber = protocolNumber
        self.role = role
        self.publicKey = publicKey
        self.bootID = bootID
    }

    var id: PeerID { PeerID(rawValue: NodeIdentity.id(ofPublicKey: publicKey)) }

    package func signed(by identity: NodeIdentity, exportedValue: [UInt8]) -> [UInt8] {
        let fields: [UInt8] = [protocolNumber, role.rawValue] + publicKey + bootID.bigEndianBytes
        return fields + identity.sign(Self.statement(fields, exportedValue))
    }

    private static func statement(_ fields: [UInt8], _ exportedValue: [UInt8]) -> [UInt8] {
        Array("peerbuild link identity ".utf8) + exportedValue + fields
    }

    /// Fails unless the owner of the public key has signed the fields for the connection of `exportedValue`.
    package init?(verifying bytes: [UInt8], exportedValue: [UInt8]) {
        var reader = ByteReader(bytes)
        guard let number = try? reader.read(UInt8.self),
            let role = try? Handshake.Role(rawValue: reader.read(UInt8.self)),
            let publicKey = try? reader.read(count: NodeIdentity.publicKeyBytes),
            let bootID = try? reader.read(UInt64.self),
            let signature = try? reader.read(count: NodeIdentity.signatureBytes)
        else { return nil }
        let statement = Self.statement(Array(bytes.prefix(Self.fieldBytes)), exportedValue)
        guard NodeIdentity.verify(signature, of: statement, publicKey: publicKey) else { return nil }
        self.init(protocolNumber: number, role: role, publicKey: publicKey, bootID: bootID)
    }
}

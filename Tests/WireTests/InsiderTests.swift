import ClusterKeys
import ClusterModel
import Sodium
import Testing

@testable import Wire

/// A dialer that has the cluster key but can lie about its identity; it implements the documented handshake by hand.
private struct Insider {
    let key: ClusterKey
    let ephemeral: EphemeralKeyPair
    let name: [UInt8]
    private(set) var transcript: [UInt8]

    init(_ key: ClusterKey, clusterName: String) throws {
        self.key = key
        ephemeral = try EphemeralKeyPair()
        name = Array(clusterName.utf8)
        transcript = Array("peerbuild link 2 ".utf8) + name
    }

    mutating func hello() -> [UInt8] {
        var message = Array("PBL3".utf8) + [3, key.id, 1, 1] + ephemeral.publicKey
        message += KeyedHash.hash(
            Array("peerbuild link 2 hello ".utf8) + name + [0] + message, key: key.secret, count: 32)
        transcript += message
        return message
    }

    /// Answers `reply` as the node of `publicKey`; `sign` produces the signature from the statement.
    mutating func proof(
        after reply: [UInt8], publicKey: [UInt8], boot: UInt64, role: UInt8 = 1, isFresh: Bool = true,
        signedBoot: UInt64? = nil, sign: ([UInt8]) -> [UInt8]
    ) throws -> [UInt8] {
        let opening = reply.prefix(35)
        transcript += reply
        func numbered(_ boot: UInt64) -> [UInt8] {
            var bytes = publicKey
            bytes += boot.bigEndianBytes
            return bytes
        }
        let statement =
            Array("peerbuild link 2 identity ".utf8) + [role] + KeyedHash.hash(isFresh ? transcript : [])
            + numbered(signedBoot ?? boot)
        var message = numbered(boot) + sign(statement)
        let shared = try #require(try ephemeral.exchange(with: Array(opening.dropFirst(3))))
        let mixed = try KeyedHash.derive(
            from: shared,
            label: KeyedHash.hash(Array("peerbuild link 2 mix".utf8) + KeyedHash.hash(transcript), key: key.secret))
        let sealing = SealingKey(try KeyedHash.derive(from: mixed, label: Array("handshake".utf8) + [1]))
        let range = SealingKey.nonceBytes..<SealingKey.nonceBytes + message.count
        message.insert(contentsOf: repeatElement(0, count: SealingKey.nonceBytes), at: 0)
        message += [UInt8](repeating: 0, count: SealingKey.tagBytes)
        sealing.seal(&message, range: range, nonceAt: 0, authenticating: name)
        return Array(message[range.lowerBound...])
    }
}

@Suite struct `Identity proof in the handshake` {
    private enum Lie: CaseIterable { case none, otherSigner, listenersRole, otherExchange, otherBoot, garbage }

    @Test func `a holder of the cluster key must still prove its identity for this exchange, role and boot`()
        throws
    {
        let key = try ClusterKey.generate()
        let (own, other) = (try NodeIdentity.generate(), try NodeIdentity.generate())
        for lie in Lie.allCases {
            var (_, listener) = try machines(keys: ClusterKeyRing(primary: key)) { $1.clusterName = "insiders" }
            var insider = try Insider(key, clusterName: "insiders")
            _ = try listener.receive(insider.hello())
            let proof = try insider.proof(
                after: try listener.takeOutput().bytes, publicKey: own.publicKey, boot: 9,
                role: lie == .listenersRole ? 2 : 1, isFresh: lie != .otherExchange,
                signedBoot: lie == .otherBoot ? 8 : nil
            ) { statement in
                switch lie {
                case .otherSigner: other.sign(statement)
                case .garbage: [UInt8](repeating: 1, count: NodeIdentity.signatureBytes)
                default: own.sign(statement)
                }
            }
            if lie == .none {
                let events = try listener.receive(proof)
                #expect(events == [.established(peer: PeerID(rawValue: own.id), bootID: 9)])
            } else {
                #expect(throws: Handshake.Failure.unauthenticated, "\(lie)") { _ = try listener.receive(proof) }
                #expect(!listener.isEstablished)
            }
        }
    }
}

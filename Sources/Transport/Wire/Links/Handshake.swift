internal import ClusterKeys
internal import ClusterModel
internal import Sodium

/// The start of a link: three messages after which each side knows that the other has the cluster key and its identity.
///
/// ```
/// 1  dialer → listener   magic 4, ciphers 1, key id 1, versions 2, e 32, mac 32 (keyed with the cluster key)
/// 2  listener → dialer   cipher 1, versions 2, e 32, sealed { public key 32, boot id 8, signature 64 }
/// 3  dialer → listener   sealed { public key 32, boot id 8, signature 64 }
/// ```
/// `versions` are the oldest and the newest protocol version of the sender. This layout must stay the same in all
/// releases, so that any two nodes can compare their versions. `ciphers` has one bit per cipher that the dialer supports;
/// the listener picks the best common one. Both are part of the transcript hash, so tampering is detected. `e` is an
/// ephemeral X25519 key. Sealing keys derive from the cluster key, the shared secret and the transcript hash; signatures
/// cover that hash and the signer's role. All messages have fixed lengths, so a stranger cannot cause an allocation.
package struct Handshake {
    /// The result of a completed handshake.
    struct Result {
        let peerPublicKey: [UInt8]
        let peerBootID: UInt64
        let peerVersions: ProtocolVersions
        /// The key of the ring that both sides used.
        let key: KeyFingerprint
        var sealing: RecordCipher
        var opening: RecordCipher
    }

    enum Failure: Error, Equatable, CustomStringConvertible {
        /// The peer has another cluster key or name, or is not a PeerBuild node.
        case wrongKey
        /// A PeerBuild node with another handshake format.
        case otherVersion
        /// The peer supports none of this node's ciphers, or chose one that was not offered.
        case noCipher
        /// The peer has the key but did not prove its identity.
        case unauthenticated

        var description: String {
            switch self {
            case .wrongKey: "it does not have this cluster's key"
            case .otherVersion: "it runs an incompatible PeerBuild release"
            case .noCipher: "it has no cipher in common with this node"
            case .unauthenticated: "it did not prove its identity"
            }
        }
    }

    package enum Role: UInt8 {
        case dialer = 1
        case listener = 2

        var other: Role { self == .dialer ? .listener : .dialer }
    }

    private enum Expecting {
        case hello
        case reply
        case proof
        case nothing
    }

    private static let magic = Array("PBL3".utf8)
    private static let macBytes = 32
    private static let keyBytes = EphemeralKeyPair.publicKeyBytes
    private static let helloBytes = magic.count + 4 + keyBytes + macBytes
    private static let proofBytes = NodeIdentity.publicKeyBytes + 8 + NodeIdentity.signatureBytes + SealingKey.tagBytes

    private let role: Role
    private let identity: NodeIdentity
    private let bootID: UInt64
    private let clusterName: [UInt8]
    private let ring: ClusterKeyRing
    private let ciphers: [RecordAlgorithm]
    private let versions: ProtocolVersions
    private var peerVersions = ProtocolVersions(oldest: 0, newest: 0)
    private let ephemeral: EphemeralKeyPair
    private var key: ClusterKey
    private var transcript: [UInt8]
    private var shared: SecretBytes?
    private var algorithm = RecordAlgorithm.chacha20Poly1305
    private var expecting: Expecting

    init(role: Role, configuration: PeerLinkConfiguration) throws {
        self.role = role
        identity = configuration.identity
        bootID = configuration.bootID
        clusterName = Array(configuration.clusterName.utf8)
        ring = configuration.keys
        ciphers = configuration.ciphers
        versions = configuration.versions
        ephemeral = try EphemeralKeyPair()
        key = configuration.dialKey ?? configuration.keys.primary
        transcript = Array("peerbuild link 2 ".utf8) + clusterName
        expecting = role == .dialer ? .reply : .hello
    }

    /// The size of the next expected message; 0 if there is none.
    var bytesWanted: Int {
        switch expecting {
        case .hello: Self.helloBytes
        case .reply: 3 + Self.keyBytes + Self.proofBytes
        case .proof: Self.proofBytes
        case .nothing: 0
        }
    }

    /// The dialer's first message.
    mutating func hello() -> [UInt8] {
        var message = Self.magic + [ciphers.reduce(0) { $0 | $1.bit }, key.id, versions.oldest, versions.newest]
        message += ephemeral.publicKey
        message += mac(of: message, key: key)
        transcript += message
        return message
    }

    /// Handles a message of `bytesWanted` bytes.
    ///
    /// Returns the reply, and the result if the handshake is complete.
    mutating func receive(_ message: [UInt8]) throws -> (answer: [UInt8], result: Result?) {
        switch expecting {
        case .hello: return (try reply(to: message), nil)
        case .reply: return try prove(after: message)
        case .proof:
            let peer = try readProof(message[...], of: .dialer)
            expecting = .nothing
            return ([], try finish(peer))
        case .nothing: throw Failure.unauthenticated
        }
    }

    // MARK: Messages

    private mutating func reply(to message: [UInt8]) throws -> [UInt8] {
        guard message.count == Self.helloBytes, message.starts(with: Self.magic) else {
            throw message.starts(with: Self.magic.dropLast()) ? Failure.otherVersion : Failure.wrongKey
        }
        let body = Array(message.dropLast(Self.macBytes))
        let received = Array(message.suffix(Self.macBytes))
        guard
            let match = ring.keys.first(where: {
                $0.id == body[Self.magic.count + 1] && KeyedHash.matches(mac(of: body, key: $0), received)
            })
        else { throw Failure.wrongKey }
        key = match
        guard let best = ciphers.first(where: { $0.bit & body[Self.magic.count] != 0 }) else { throw Failure.noCipher }
        algorithm = best
        peerVersions = ProtocolVersions(oldest: body[Self.magic.count + 2], newest: body[Self.magic.count + 3])
        transcript += message
        guard let secret = try ephemeral.exchange(with: Array(body.suffix(Self.keyBytes))) else {
            throw Failure.wrongKey
        }
        shared = secret
        let opening = [best.rawValue, versions.oldest, versions.newest] + ephemeral.publicKey
        transcript += opening
        expecting = .proof
        return opening + (try proof())
    }

    private mutating func prove(after message: [UInt8]) throws -> (answer: [UInt8], result: Result?) {
        let opening = message.prefix(3 + Self.keyBytes)
        guard message.count == bytesWanted, let secret = try ephemeral.exchange(with: Array(opening.dropFirst(3)))
        else {
            throw Failure.wrongKey
        }
        shared = secret
        transcript += opening
        let peer = try readProof(message[opening.endIndex...], of: .listener)
        guard let chosen = ciphers.first(where: { $0.rawValue == opening.first }) else { throw Failure.noCipher }
        algorithm = chosen
        peerVersions = ProtocolVersions(oldest: message[1], newest: message[2])
        let answer = try proof()
        expecting = .nothing
        return (answer, try finish(peer))
    }

    /// Returns this node's signed and encrypted identity, and adds it to the transcript.
    private mutating func proof() throws -> [UInt8] {
        var message = identity.publicKey + bootID.bigEndianBytes
        message += identity.sign(statement(of: role, publicKeyAndBoot: message))
        var buffer = Self.zeroNonce + message + [UInt8](repeating: 0, count: SealingKey.tagBytes)
        let range = SealingKey.nonceBytes..<SealingKey.nonceBytes + message.count
        try handshakeKey(of: role).seal(&buffer, range: range, nonceAt: 0, authenticating: clusterName)
        buffer.removeFirst(SealingKey.nonceBytes)
        transcript += buffer
        return buffer
    }

    private mutating func readProof(_ sealed: ArraySlice<UInt8>, of sender: Role) throws -> (key: [UInt8], boot: UInt64)
    {
        var buffer = Self.zeroNonce + Array(sealed)
        guard sealed.count == Self.proofBytes,
            let range = try handshakeKey(of: sender).open(
                &buffer, range: SealingKey.nonceBytes..<buffer.count, nonceAt: 0, authenticating: clusterName)
        else { throw Failure.wrongKey }
        let message = Array(buffer[range])
        var reader = ByteReader(message)
        let (publicKey, boot) = (try reader.read(count: NodeIdentity.publicKeyBytes), try reader.read(UInt64.self))
        let signed = statement(of: sender, publicKeyAndBoot: Array(message[..<(NodeIdentity.publicKeyBytes + 8)]))
        guard NodeIdentity.verify(try reader.read(count: NodeIdentity.signatureBytes), of: signed, publicKey: publicKey)
        else { throw Failure.unauthenticated }
        transcript += sealed
        return (publicKey, boot)
    }

    private func finish(_ peer: (key: [UInt8], boot: UInt64)) throws -> Result {
        Result(
            peerPublicKey: peer.key, peerBootID: peer.boot, peerVersions: peerVersions, key: key.fingerprint,
            sealing: RecordCipher(key: try recordKey(role)),
            opening: RecordCipher(key: try recordKey(role.other)))
    }

    // MARK: Keys

    /// Each handshake key encrypts only one message, so a fixed nonce is safe.
    private static let zeroNonce = [UInt8](repeating: 0, count: SealingKey.nonceBytes)

    private func handshakeKey(of sender: Role) throws -> SealingKey { SealingKey(try derive("handshake", sender)) }

    private func recordKey(_ sender: Role) throws -> RecordKey {
        try RecordKey(try derive("traffic", sender), algorithm: algorithm)
    }

    /// Derives the secret for `purpose` and one direction from the cluster key, the shared secret and the transcript.
    private func derive(_ purpose: String, _ sender: Role) throws -> SecretBytes {
        guard let shared else { preconditionFailure("keys before the exchange") }
        let mixed = try KeyedHash.derive(
            from: shared,
            label: KeyedHash.hash(Array("peerbuild link 2 mix".utf8) + KeyedHash.hash(transcript), key: key.secret))
        return try KeyedHash.derive(from: mixed, label: Array(purpose.utf8) + [sender.rawValue])
    }

    private func statement(of signer: Role, publicKeyAndBoot: [UInt8]) -> [UInt8] {
        Array("peerbuild link 2 identity ".utf8) + [signer.rawValue] + KeyedHash.hash(transcript) + publicKeyAndBoot
    }

    private func mac(of message: [UInt8], key: ClusterKey) -> [UInt8] {
        KeyedHash.hash(
            Array("peerbuild link 2 hello ".utf8) + clusterName + [0] + message, key: key.secret, count: Self.macBytes)
    }
}

extension RecordAlgorithm {
    /// Its bit in the dialer's cipher offer.
    fileprivate var bit: UInt8 { 1 << (rawValue - 1) }
}

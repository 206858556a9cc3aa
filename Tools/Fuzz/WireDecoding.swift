internal import ClusterModel
internal import Sodium
internal import Wire

/// Entry points to the decoders of the peer transport, for fuzzing.
struct WireDecoding {
    /// Valid datagrams, handshake messages and records, as the corpus.
    private(set) var datagrams: [[UInt8]] = []
    private(set) var hellos: [[UInt8]] = []
    private(set) var proofs: [[UInt8]] = []
    private(set) var records: [[UInt8]] = []
    private var seal: DatagramCipher
    private let ring: ClusterKeyRing
    private let identities: [NodeIdentity]
    private static let exportedValue: [UInt8] = [UInt8](repeating: 9, count: 32)

    init() throws {
        ring = ClusterKeyRing(primary: try .generate(), others: [try .generate()])
        identities = [try NodeIdentity.generate(), try NodeIdentity.generate()]
        seal = try DatagramCipher(keys: ring, clusterName: "fuzz", node: identities[1].id, bootID: 7)
        var sender = try DatagramCipher(keys: ring, clusterName: "fuzz", node: identities[0].id, bootID: 7)
        for (bound, padding) in [(false, 0), (true, 0), (false, 512)] {
            let receiver = bound ? DatagramCipher.Receiver(node: identities[1].id, bootID: 7) : nil
            datagrams.append(sender.seal([UInt8](repeating: 5, count: 60), for: receiver, paddedTo: padding))
        }
        var dialer = try Self.machine(.dialer, ring, identities[0])
        hellos.append(dialer.takeHandshakeOutput())
        let proof = IdentityProof(
            protocolNumber: PeerProtocol.number, role: .dialer, publicKey: identities[0].publicKey, bootID: 7)
        proofs.append(proof.signed(by: identities[0], exportedValue: Self.exportedValue))
        records.append(Self.record())
    }

    private static func record() -> [UInt8] {
        withUnsafeTemporaryAllocation(of: UInt8.self, capacity: 256) { memory in
            guard let start = memory.baseAddress else { return [] }
            var writer = FrameWriter(start, capacity: memory.count)
            writer.append(.open, stream: 1, data: [1] + Array("have".utf8))
            writer.append(.dataEnd, stream: 1, data: [1, 2, 3])
            writer.append(.ping, stream: 0, data: [UInt8](repeating: 1, count: 8))
            writer.append(.finish, stream: 1)
            writer.append(.goAway, stream: 0)
            return Array(memory.prefix(writer.count))
        }
    }

    private static func machine(
        _ role: Handshake.Role, _ ring: ClusterKeyRing, _ identity: NodeIdentity
    ) throws -> LinkMachine {
        try LinkMachine(
            role: role,
            configuration: PeerLinkConfiguration(
                bind: PeerAddress(host: "127.0.0.1", port: 0), identity: identity, bootID: 7, keys: ring,
                clusterName: "fuzz"))
    }

    /// Returns whether a datagram decrypts.
    mutating func openDatagram(_ bytes: [UInt8]) -> Bool {
        var copy = bytes
        guard case .opened = seal.open(&copy, now: 0) else { return false }
        return true
    }

    /// Gives bytes to a listener that waits for a hello.
    func hello(_ bytes: [UInt8]) throws {
        var listener = try Self.machine(.listener, ring, identities[1])
        _ = try listener.receive(bytes)
    }

    /// Returns whether decrypted bytes prove an identity.
    func isProof(_ bytes: [UInt8]) -> Bool { IdentityProof(verifying: bytes, exportedValue: Self.exportedValue) != nil }

    /// Gives a decrypted record to a new multiplexer and lets it answer.
    func frames(_ bytes: [UInt8]) throws {
        var streams = StreamMultiplexer(isDialer: false)
        _ = try bytes.withUnsafeBytes { (raw: UnsafeRawBufferPointer) throws -> Int in try streams.receive(raw).count }
        withUnsafeTemporaryAllocation(of: UInt8.self, capacity: WireLimits.frameBytesMax) { memory in
            guard let start = memory.baseAddress else { return }
            // The writer traps on a frame that does not fit.
            var writer = FrameWriter(start, capacity: memory.count)
            var allowance = Int.max
            _ = streams.fill(&writer, bulkAllowance: &allowance)
        }
    }
}

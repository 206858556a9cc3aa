package import ClusterModel
internal import Logging
internal import Sodium
internal import UVLoop

/// A node's UDP socket.
///
/// It encrypts outgoing datagrams, and drops incoming ones that are foreign, replayed or from an outdated boot. It is
/// confined to the event loop's thread.
final class DatagramPort {
    private let own: PeerID
    private let packetLimit: Int
    private let telemetry: LinkTelemetry
    private let keys: PeerKeyTracker
    private let inbox: AsyncStream<ReceivedDatagram>.Continuation
    private var seal: DatagramCipher
    private var replays = ReplayGuard()
    /// The node and the send credit of each address.
    private var validator = AddressValidator()
    private var addresses = AddressCache()
    private var staleAnsweredAt: ContinuousClock.Instant?
    /// Nil before the node starts and after it stops.
    var socket: UDPSocket?
    /// Receives datagrams instead of the inbox.
    var handler: PeerLinks.DatagramHandler?

    /// Derives the keys; the socket is bound later.
    init(
        configuration: PeerLinkConfiguration, inbox: AsyncStream<ReceivedDatagram>.Continuation, keys: PeerKeyTracker,
        telemetry: LinkTelemetry
    ) throws {
        own = PeerID(rawValue: configuration.identity.id)
        packetLimit = configuration.packetLimit
        self.inbox = inbox
        self.keys = keys
        self.telemetry = telemetry
        seal = try DatagramCipher(
            keys: configuration.keys, clusterName: configuration.clusterName, node: configuration.identity.id,
            bootID: configuration.bootID)
    }

    private var now: ContinuousClock.Instant { .now }

    /// Encrypts with the first key of `ring` from now on.
    func replaceKeys(_ ring: ClusterKeyRing) throws { try seal.replaceKeys(ring) }

    /// Switches to a higher boot ID; packets bound to the previous one no longer decrypt.
    func advanceBootID(_ bootID: UInt64) { seal.advanceBootID(bootID) }

    /// Records that the member table has this node and boot ID at `address`.
    func know(_ peer: PeerID, bootID: UInt64, at address: PeerAddress) {
        validator.know(DatagramCipher.Receiver(node: peer.rawValue, bootID: bootID), at: address, now: now)
    }

    /// Encrypts and sends `bytes`; returns false if the kernel refuses them.
    ///
    /// - Throws: `WireError.datagramTooLong`, `WireError.stopped`.
    func send(_ bytes: [UInt8], to address: PeerAddress) throws -> Bool {
        guard bytes.count <= WireLimits.datagramBytesMax else {
            throw WireError.datagramTooLong(bytes: bytes.count, bytesMax: WireLimits.datagramBytesMax)
        }
        guard socket != nil else { throw WireError.stopped }
        let receiver: DatagramCipher.Receiver?
        var padded = 0
        switch validator.permit(bytes.count + DatagramCipher.overhead, to: address, now: now) {
        case .withheld:
            telemetry.drop(.unvalidated, address.host)
            return true
        case .open(let isKnown):
            receiver = nil
            padded = isKnown ? WireLimits.silentPacketBytes : packetLimit
        case .bound(let known): receiver = known
        }
        let packet = seal.seal(bytes, for: receiver, paddedTo: padded)
        do {
            try socket?.send(packet, to: addresses.kernelForm(of: address))
            telemetry.counted.datagramsOut += 1
            telemetry.counted.datagramBytesOut += UInt64(packet.count)
            return true
        } catch {
            telemetry.counted.datagramsUnsent += 1
            telemetry.logger.debug("datagram not sent", metadata: ["peer": "\(address)", "error": "\(error)"])
            return false
        }
    }

    /// Handles a packet from the socket, or drops it and counts the cause.
    func receive(_ incoming: IncomingDatagram) {
        let packet = incoming.bytes
        let unixSeconds = PeerLinks.unixSeconds
        if let cause = seal.rejects(packet, now: unixSeconds) { return telemetry.drop(cause, incoming.source?.host) }
        var bytes = [UInt8](packet)
        let opened: DatagramCipher.Opened
        switch seal.open(&bytes, now: unixSeconds) {
        case .dropped(let cause): return telemetry.drop(cause, incoming.source?.host)
        case .opened(let fields): opened = fields
        }
        guard let kernelSource = incoming.kernelSource, let address = addresses.name(of: kernelSource) else { return }
        guard opened.node != own.rawValue else { return telemetry.drop(.cloned, address.host) }
        switch replays.admit(node: opened.node, bootID: opened.bootID, counter: opened.counter) {
        case .fresh: break
        case .replayed: return telemetry.drop(.replayed, address.host)
        case .staleBoot:
            telemetry.drop(.staleBoot, address.host)
            return recordStale(opened, bytes, packet.count, at: address)
        }
        telemetry.counted.datagramsIn += 1
        telemetry.counted.datagramBytesIn += UInt64(packet.count)
        if opened.isRetired { telemetry.counted.datagramsUnderRetiredKey += 1 }
        validator.recordReceived(
            DatagramCipher.Receiver(node: opened.node, bootID: opened.bootID), at: address, bytes: packet.count,
            isBound: opened.isBound, now: now)
        let peer = PeerID(rawValue: opened.node)
        if !opened.isPrimary {
            keys.recordMismatch(opened.key, of: peer, at: address, sealing: seal.sealingKey, now: now)
        }
        deliver(ReceivedDatagram(bytes: bytes, source: address, sender: peer, senderBootID: opened.bootID))
    }

    /// Passes on at most one packet of an outdated boot per second.
    ///
    /// Gossip's reply is the only way in which a node that its clone has displaced learns of that.
    private func recordStale(
        _ opened: DatagramCipher.Opened, _ bytes: [UInt8], _ packetBytes: Int, at address: PeerAddress
    ) {
        if let last = staleAnsweredAt, last.duration(to: now) < WireLimits.staleReplyInterval { return }
        let sender = DatagramCipher.Receiver(node: opened.node, bootID: opened.bootID)
        guard let handler, validator.recordStale(sender, at: address, bytes: packetBytes, now: now) else { return }
        staleAnsweredAt = now
        handler(
            ReceivedDatagram(
                bytes: bytes, source: address, sender: PeerID(rawValue: opened.node), senderBootID: opened.bootID))
    }

    private func deliver(_ datagram: ReceivedDatagram) {
        if let handler { return handler(datagram) }
        if case .dropped = inbox.yield(datagram) { telemetry.drop(.overflow, datagram.source.host) }
    }
}

/// An authenticated datagram that is not a replay.
package struct ReceivedDatagram: Sendable, Hashable {
    /// The plaintext.
    package let bytes: [UInt8]
    /// The source address, to which replies go.
    package let source: PeerAddress
    /// The node ID in its nonce.
    ///
    /// Any holder of the cluster key could forge it; only links prove identities.
    package let sender: PeerID
    package let senderBootID: UInt64
}

/// Caches conversions between text addresses and socket addresses, which every datagram needs.
struct AddressCache {
    /// The maximum number of entries per direction; a full cache is cleared.
    static let entriesMax = 8_192

    private var names: [KernelAddress: PeerAddress] = [:]
    private var kernelForms: [PeerAddress: KernelAddress] = [:]

    /// Returns the text form; nil if the address has none.
    mutating func name(of kernel: KernelAddress) -> PeerAddress? {
        if let known = names[kernel] { return known }
        guard let text = SocketAddress(kernel) else { return nil }
        let name = PeerAddress(text)
        if names.count >= Self.entriesMax { names = [:] }
        names[kernel] = name
        return name
    }

    /// Returns the socket address; throws if the text is not an address.
    mutating func kernelForm(of name: PeerAddress) throws(UVError) -> KernelAddress {
        if let known = kernelForms[name] { return known }
        let kernel = try KernelAddress(SocketAddress(name))
        if kernelForms.count >= Self.entriesMax { kernelForms = [:] }
        kernelForms[name] = kernel
        return kernel
    }
}

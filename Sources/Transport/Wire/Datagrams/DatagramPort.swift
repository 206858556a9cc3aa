package import ClusterModel
internal import Logging
internal import Sodium
internal import UVLoop

/// A node's UDP socket: seals and binds what goes out, and takes of what comes in only what is this cluster's, new, and
/// from the newest start of its sender.
///
/// Lives on the loop's thread.
final class DatagramPort {
    private let own: PeerID
    private let packetLimit: Int
    private let telemetry: LinkTelemetry
    private let keys: PeerKeyTracker
    private let inbox: AsyncStream<ReceivedDatagram>.Continuation
    private var seal: DatagramCipher
    private var replays = ReplayGuard()
    /// Which node was heard at an address, so that datagrams can be bound to it, and what may be sent there.
    private var heard = AddressValidator()
    private var addresses = AddressCache()
    private var staleAnsweredAt: ContinuousClock.Instant?
    /// nil before the node's start and after its end.
    var socket: UDPSocket?
    /// Takes datagrams in place of the inbox.
    var handler: PeerLinks.DatagramHandler?

    /// Makes the keys; nothing is bound yet.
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

    /// Seals with the first key of `ring` from now on.
    func replaceKeys(_ ring: ClusterKeyRing) throws { try seal.replaceKeys(ring) }

    /// Seals under a higher boot id from now on; what is bound to the one before opens no more.
    func advanceBootID(_ bootID: UInt64) { seal.advanceBootID(bootID) }

    /// The member table says that this node and boot is at `address`.
    func know(_ peer: PeerID, bootID: UInt64, at address: PeerAddress) {
        heard.know(DatagramCipher.Receiver(node: peer.rawValue, bootID: bootID), at: address, now: now)
    }

    /// Seals `bytes` and hands them to the kernel; false when it does not take them.
    ///
    /// - Throws: `WireError.datagramTooLong`, `WireError.stopped`.
    func send(_ bytes: [UInt8], to address: PeerAddress) throws -> Bool {
        guard bytes.count <= WireLimits.datagramBytesMax else {
            throw WireError.datagramTooLong(bytes: bytes.count, bytesMax: WireLimits.datagramBytesMax)
        }
        guard socket != nil else { throw WireError.stopped }
        let receiver: DatagramCipher.Receiver?
        var padded = 0
        switch heard.permit(bytes.count + DatagramCipher.overhead, to: address, now: now) {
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

    /// Takes a packet from the socket, or drops it and counts why.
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
        heard.heard(
            DatagramCipher.Receiver(node: opened.node, bootID: opened.bootID), at: address, bytes: packet.count,
            isBound: opened.isBound, now: now)
        let peer = PeerID(rawValue: opened.node)
        if !opened.isPrimary {
            keys.recordMismatch(opened.key, of: peer, at: address, sealing: seal.sealingKey, now: now)
        }
        deliver(ReceivedDatagram(bytes: bytes, source: address, sender: peer, senderBootID: opened.bootID))
    }

    /// Lets the protocol tell a node that a later start of it is known, once a second: a node behind a copy of itself
    /// hears nothing else.
    private func recordStale(
        _ opened: DatagramCipher.Opened, _ bytes: [UInt8], _ packetBytes: Int, at address: PeerAddress
    ) {
        if let last = staleAnsweredAt, last.duration(to: now) < WireLimits.staleReplyInterval { return }
        let sender = DatagramCipher.Receiver(node: opened.node, bootID: opened.bootID)
        guard let handler, heard.recordStale(sender, at: address, bytes: packetBytes, now: now) else { return }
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

/// A datagram that was sealed by a node with the cluster key and is no replay.
package struct ReceivedDatagram: Sendable, Hashable {
    /// The plaintext.
    package let bytes: [UInt8]
    /// Where it came from: answers go there.
    package let source: PeerAddress
    /// The node that its nonce names.
    ///
    /// A holder of the cluster key could lie here; links prove it.
    package let sender: PeerID
    package let senderBootID: UInt64
}

/// Text forms of addresses and the kernel's, so that neither is made anew for each datagram.
struct AddressCache {
    /// Addresses that are kept, each way; with more, all are forgotten, which costs time only.
    static let entriesMax = 8_192

    private var names: [KernelAddress: PeerAddress] = [:]
    private var kernelForms: [PeerAddress: KernelAddress] = [:]

    /// The text form; nil when the kernel has none for it.
    mutating func name(of kernel: KernelAddress) -> PeerAddress? {
        if let known = names[kernel] { return known }
        guard let text = SocketAddress(kernel) else { return nil }
        let name = PeerAddress(text)
        if names.count >= Self.entriesMax { names = [:] }
        names[kernel] = name
        return name
    }

    /// The kernel's form; throws when the text is no address.
    mutating func kernelForm(of name: PeerAddress) throws(UVError) -> KernelAddress {
        if let known = kernelForms[name] { return known }
        let kernel = try KernelAddress(SocketAddress(name))
        if kernelForms.count >= Self.entriesMax { kernelForms = [:] }
        kernelForms[name] = kernel
        return kernel
    }
}

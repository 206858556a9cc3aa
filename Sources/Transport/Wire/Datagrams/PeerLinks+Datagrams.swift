internal import ClusterKeys
package import ClusterModel
internal import Glibc
internal import Logging
internal import UVLoop

/// The interface for the membership protocol: datagrams, and updates about members.
///
/// Incoming datagrams that are foreign, replayed or from an outdated boot are dropped.
extension PeerLinks {
    /// Encrypts and sends `bytes`, best effort.
    ///
    /// An address that is not validated gets at most the bytes that came from it. The first packets to an address are
    /// padded, so that no reply is an amplification.
    ///
    /// - Returns: whether the kernel accepted the packet.
    /// - Throws: `WireError.datagramTooLong`, `WireError.stopped`.
    @discardableResult
    package func sendDatagram(_ bytes: [UInt8], to address: PeerAddress) throws -> Bool {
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
            padded = isKnown ? WireLimits.silentPacketBytes : configuration.packetLimit
        case .bound(let known): receiver = known
        }
        let packet = datagramCipher.seal(bytes, for: receiver, paddedTo: padded)
        do {
            try socket?.send(packet, to: addresses.kernelForm(of: address))
            telemetry.counted.datagramsOut += 1
            telemetry.counted.datagramBytesOut += UInt64(packet.count)
            return true
        } catch {
            telemetry.counted.datagramsUnsent += 1
            logger.debug("datagram not sent", metadata: ["peer": "\(address)", "error": "\(error)"])
            return false
        }
    }

    /// Handles a packet from the socket, or drops it and counts the cause.
    func receive(_ incoming: IncomingDatagram) {
        let packet = incoming.bytes
        let unixSeconds = Self.unixSeconds
        if let cause = datagramCipher.rejects(packet, now: unixSeconds) {
            return telemetry.drop(cause, incoming.source?.host)
        }
        var bytes = [UInt8](packet)
        let opened: DatagramCipher.Opened
        switch datagramCipher.open(&bytes, now: unixSeconds) {
        case .dropped(let cause): return telemetry.drop(cause, incoming.source?.host)
        case .opened(let fields): opened = fields
        }
        guard let kernelSource = incoming.kernelSource, let address = addresses.name(of: kernelSource) else { return }
        let peer = PeerID(rawValue: opened.node)
        guard peer != peerID else { return telemetry.drop(.cloned, address.host) }
        guard !refusedPeers.contains(peer) else { return telemetry.drop(.retiredKey, address.host) }
        guard !opened.isRetired else { return offerKeys(to: peer, at: address, for: opened.key, now: unixSeconds) }
        let sender = DatagramCipher.Receiver(node: opened.node, bootID: opened.bootID)
        let datagram = ReceivedDatagram(bytes: bytes, source: address, sender: peer, senderBootID: opened.bootID)
        switch replays.admit(node: opened.node, bootID: opened.bootID, counter: opened.counter) {
        case .fresh: break
        case .replayed: return telemetry.drop(.replayed, address.host)
        case .staleBoot:
            telemetry.drop(.staleBoot, address.host)
            return deliverStale(datagram, from: sender, packetBytes: packet.count)
        }
        telemetry.counted.datagramsIn += 1
        telemetry.counted.datagramBytesIn += UInt64(packet.count)
        validator.recordReceived(sender, at: address, bytes: packet.count, isBound: opened.isBound, now: now)
        if !opened.isPrimary {
            peerKeys.recordMismatch(opened.key, of: peer, at: address, sealing: datagramCipher.sealingKey, now: now)
        }
        deliver(datagram)
    }

    /// Handles a packet under a retired key, whose content is ignored: whoever has that key can name any sender.
    ///
    /// A former member gets the current keys over a link, on which it must prove its identity.
    private func offerKeys(to peer: PeerID, at address: PeerAddress, for key: KeyFingerprint, now unixSeconds: UInt64) {
        guard configuration.keys.admits(peer, with: key, at: unixSeconds) else {
            return telemetry.drop(.retiredKey, address.host)
        }
        telemetry.counted.datagramsUnderRetiredKey += 1
        peerKeys.recordMismatch(key, of: peer, at: address, sealing: datagramCipher.sealingKey, now: now)
    }

    private func deliver(_ datagram: ReceivedDatagram) {
        if let oldest = datagrams.assumeIsolated({ $0.append(datagram) }) {
            telemetry.drop(.overflow, oldest.source.host)
        }
    }

    /// Passes on at most one packet of an outdated boot per second.
    ///
    /// Gossip's reply is the only way in which a node that its clone has displaced learns of that.
    private func deliverStale(_ datagram: ReceivedDatagram, from sender: DatagramCipher.Receiver, packetBytes: Int) {
        if let last = staleAnsweredAt, last.duration(to: now) < WireLimits.staleReplyInterval { return }
        guard validator.recordStale(sender, at: datagram.source, bytes: packetBytes, now: now) else { return }
        staleAnsweredAt = now
        deliver(datagram)
    }

    /// Switches to a higher boot ID, as after a restart; a lower or equal one is ignored.
    ///
    /// All links are closed, because peers consider them links to a process that is gone.
    package func advanceBootID(_ bootID: UInt64) {
        guard bootID > configuration.bootID, !isStopped else { return }
        configuration.bootID = bootID
        datagramCipher.advanceBootID(bootID)
        closeAllLinks(reason: "this node switched to a new boot ID")
    }

    /// Binds packets for `address` to this node and boot ID from the member table, and closes links to its earlier
    /// boots.
    package func know(_ peer: PeerID, bootID: UInt64, at address: PeerAddress) {
        validator.know(DatagramCipher.Receiver(node: peer.rawValue, bootID: bootID), at: address, now: now)
        for link in table.learn(bootID: bootID, of: peer) {
            fail(link, .linkBroken(peer: peer, reason: "the peer was restarted"))
        }
    }

    /// Closes the links and dials to a dead peer at once, so that their callers need not wait for a timeout.
    package func giveUp(_ peer: PeerID, at address: PeerAddress) {
        for link in table.all {
            if link.peer == peer {
                fail(link, .linkBroken(peer: peer, reason: "its node is dead"))
            } else if link.peer == nil, link.isDialer, link.address == address {
                fail(link, .unreachable(address: address, reason: "its node is dead"))
            }
        }
    }

    /// The wall clock, for the grace periods of retired keys.
    package static var unixSeconds: UInt64 { UInt64(max(0, time(nil))) }
}

/// An authenticated datagram that is not a replay.
package struct ReceivedDatagram: Sendable, Hashable {
    /// The plaintext.
    package let bytes: [UInt8]
    /// The source address, to which replies go.
    package let source: PeerAddress
    /// The node ID in its header.
    ///
    /// Any holder of the cluster key could forge it; only links prove identities.
    package let sender: PeerID
    package let senderBootID: UInt64
}

/// Caches conversions between text addresses and socket addresses, which every datagram needs.
struct AddressCache {
    /// The maximum number of entries per direction.
    static let entriesMax = 8_192

    private var names = BoundedCache<KernelAddress, PeerAddress>(capacity: entriesMax)
    private var kernelForms = BoundedCache<PeerAddress, KernelAddress>(capacity: entriesMax)

    /// Returns the text form; nil if the address has none.
    mutating func name(of kernel: KernelAddress) -> PeerAddress? {
        if let known = names[kernel] { return known }
        guard let text = SocketAddress(kernel) else { return nil }
        let name = PeerAddress(text)
        names[kernel] = name
        return name
    }

    /// Returns the socket address; throws if the text is not an address.
    mutating func kernelForm(of name: PeerAddress) throws(UVError) -> KernelAddress {
        if let known = kernelForms[name] { return known }
        let kernel = try KernelAddress(SocketAddress(name))
        kernelForms[name] = kernel
        return kernel
    }
}

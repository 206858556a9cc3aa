package import ClusterModel
internal import Glibc
internal import Logging
internal import UVLoop

/// The interface for the membership protocol: datagrams, a timer, and updates about members.
extension PeerLinks {
    /// Receives datagrams directly on the event loop's thread.
    package typealias DatagramHandler = @Sendable (ReceivedDatagram) -> Void

    /// Returns the maximum plaintext size for a packet of `packetBytes`.
    package static func datagramBytes(inPacketOf packetBytes: Int) -> Int { packetBytes - DatagramCipher.overhead }

    /// Delivers further datagrams to `handler` instead of `datagrams`.
    package func setDatagramHandler(_ handler: DatagramHandler?) { datagramPort.handler = handler }

    /// Encrypts and sends `bytes`, best effort.
    ///
    /// An address that is not validated gets at most the bytes that came from it. The first packets to an address are
    /// padded, so that no reply is an amplification.
    ///
    /// - Returns: whether the kernel accepted the packet.
    /// - Throws: `WireError.datagramTooLong`, `WireError.stopped`.
    @discardableResult
    package func sendDatagram(_ bytes: [UInt8], to address: PeerAddress) throws -> Bool {
        try datagramPort.send(bytes, to: address)
    }

    /// Sets the function that `wake(after:)` calls on the event loop's thread.
    package func setWakeHandler(_ handler: @escaping @Sendable () -> Void) throws {
        wakeTimer = try LoopTimer(loop: loop, fire: handler)
    }

    /// Calls the wake handler after `delay`, replacing an earlier request.
    ///
    /// The loop counts whole milliseconds, so one is added to avoid firing early.
    package func wake(after delay: Duration) {
        do {
            try wakeTimer?.start(after: delay + .milliseconds(1))
        } catch {
            logger.debug("cannot start the gossip timer", metadata: ["error": "\(error)"])
        }
    }

    /// Switches to a higher boot ID, as after a restart; a lower or equal one is ignored.
    ///
    /// All links are closed, because peers consider them links to a process that is gone.
    package func advanceBootID(_ bootID: UInt64) {
        guard bootID > configuration.bootID, !stopped else { return }
        configuration.bootID = bootID
        datagramPort.advanceBootID(bootID)
        for link in table.all { close(link, "this node switched to a new boot ID") }
    }

    /// Binds packets for `address` to this node and boot ID from the member table, and closes links to its earlier
    /// boots.
    package func know(_ peer: PeerID, bootID: UInt64, at address: PeerAddress) {
        datagramPort.know(peer, bootID: bootID, at: address)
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

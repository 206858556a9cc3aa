package import ClusterModel
internal import Glibc
internal import Logging
internal import UVLoop

/// What the membership protocol uses: datagrams, a timer, and what it says of members.
extension PeerLinks {
    /// Takes datagrams on the loop's thread, without a queue in between.
    package typealias DatagramHandler = @Sendable (ReceivedDatagram) -> Void

    /// Longest plaintext of a datagram that fits a packet of `packetBytes`.
    package static func datagramBytes(inPacketOf packetBytes: Int) -> Int { packetBytes - DatagramCipher.overhead }

    /// Gives datagrams to `handler` from now on instead of to `datagrams`; what waits there comes first.
    package func setDatagramHandler(_ handler: DatagramHandler?) { datagramPort.handler = handler }

    /// Seals `bytes` and hands them to the kernel.
    ///
    /// They may get lost, as UDP may. What goes to an address that has not proved itself is bounded by what came from
    /// there, and first words to an address are padded, so that an answer of any size is no amplification.
    ///
    /// - Returns: whether the kernel took them.
    /// - Throws: `WireError.datagramTooLong`, `WireError.stopped`.
    @discardableResult
    package func sendDatagram(_ bytes: [UInt8], to address: PeerAddress) throws -> Bool {
        try datagramPort.send(bytes, to: address)
    }

    /// Sets what `wake(after:)` calls, on the loop's thread.
    package func setWakeHandler(_ handler: @escaping @Sendable () -> Void) throws {
        wakeTimer = try LoopTimer(loop: loop, fire: handler)
    }

    /// Calls the wake handler after `delay`, instead of what was asked for before.
    ///
    /// The loop counts milliseconds: one more is waited, so that it never comes early.
    package func wake(after delay: Duration) {
        do {
            try wakeTimer?.start(after: delay + .milliseconds(1))
        } catch {
            logger.debug("cannot start the gossip timer", metadata: ["error": "\(error)"])
        }
    }

    /// Goes on under a higher boot id, as if this node had been restarted.
    ///
    /// Links of the earlier one are ended: to those who hold the other end they belong to a node that is gone. What is
    /// no higher than the boot id of now changes nothing.
    package func advanceBootID(_ bootID: UInt64) {
        guard bootID > configuration.bootID, !stopped else { return }
        configuration.bootID = bootID
        datagramPort.advanceBootID(bootID)
        for link in table.all { close(link, "this node switched to a new boot ID") }
    }

    /// The member table says that this node and boot is at `address`: packets there are bound to it.
    ///
    /// Links to an earlier boot of it are ended.
    package func know(_ peer: PeerID, bootID: UInt64, at address: PeerAddress) {
        datagramPort.know(peer, bootID: bootID, at: address)
        for link in table.learn(bootID: bootID, of: peer) {
            fail(link, .linkBroken(peer: peer, reason: "the peer was restarted"))
        }
    }

    /// Ends the links to a peer that is dead, and the tries to reach it, instead of waiting for their silence to be long
    /// enough: whoever waits for an answer on them can go on.
    package func giveUp(_ peer: PeerID, at address: PeerAddress) {
        for link in table.all {
            if link.peer == peer {
                fail(link, .linkBroken(peer: peer, reason: "its node is dead"))
            } else if link.peer == nil, link.isDialer, link.address == address {
                fail(link, .unreachable(address: address, reason: "its node is dead"))
            }
        }
    }

    /// Wall clock, for the grace of retired keys.
    package static var unixSeconds: UInt64 { UInt64(max(0, time(nil))) }
}

/// The result of a TCP probe, which is evidence about a member that does not answer datagrams.
package enum TCPProbeResult: Sendable, Hashable {
    /// The host refused the connection, so the process is gone.
    case refused
    /// The kernel accepted but no handshake arrived in time, so the process is stopped or overloaded.
    case accepted
    /// A node answered the handshake, so only UDP is blocked.
    case answered(peer: PeerID, bootID: UInt64)
    /// There was no response in time.
    case silent
    /// The network reported the host as unreachable.
    case unreachable
}

internal import Cluster
internal import ClusterModel
internal import Foundation
internal import Gossip
internal import HTTP
internal import SwiftProtobuf
internal import Synchronization

/// Chooses the address in links to the dashboard.
///
/// It is the shared URL if one is configured. Otherwise, a dashboard with TLS needs a token, which a browser keeps for
/// one origin, so all links name the first node. Without TLS, a build's link names the next node, and so outlives the
/// coordinator. A client on another machine gets no loopback address.
final class DashboardLinks: Sendable {
    /// The maximum time that a build waits for a peer's address.
    ///
    /// The result is cached for `addressTTL`.
    private static let responseTimeout = Duration.milliseconds(250)
    /// The time for which a peer's address is cached.
    ///
    /// The peer may restart with another one.
    private static let addressTTL = Duration.seconds(30)
    private static let addressBytesMax = 200
    private static let plain = CharacterSet(
        charactersIn: "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-._")

    /// This node's dashboard URL, such as `http://127.0.0.1:7980`.
    ///
    /// Nil if it has none that a browser can open.
    let own: (address: String, isShared: Bool)?
    private let dialer: any PeerDialer
    private let neighbour = Mutex<(id: PeerID, address: String?, queriedAt: ContinuousClock.Instant)?>(nil)

    init(own: (address: String, isShared: Bool)?, dialer: any PeerDialer) {
        self.own = own
        self.dialer = dialer
    }

    func link(to reference: String, isClientRemote: Bool) async -> String? {
        guard let address = await address(forBuild: true, isClientRemote: isClientRemote) else { return nil }
        return reference.addingPercentEncoding(withAllowedCharacters: Self.plain).map { "\(address)/#b/\($0)" }
    }

    /// Returns the base URL of a link, if the client can open one.
    func address(forBuild: Bool, isClientRemote: Bool) async -> String? {
        guard let own, !own.isShared else { return own?.address }
        let peers = dialer.livePeers.filter { $0.state == .alive && !$0.metadata.capabilities.contains(.untrusted) }
        var peer: Member?
        if own.address.hasPrefix("https:") {
            let name = dialer.name(of: dialer.selfID)
            peer = peers.filter { ($0.name, $0.id) < (name, dialer.selfID) }
                .min { ($0.name, $0.id) < ($1.name, $1.id) }
        } else if forBuild {
            let serving = peers.filter { !$0.load.isDraining }
            peer = serving.first { $0.id > dialer.selfID } ?? serving.first
        }
        if let peer, let other = await address(of: peer),
            let reachable = Self.address(other, isOnThisMachine: !isClientRemote)
        {
            return reachable
        }
        return Self.address(own.address, isOnThisMachine: !isClientRemote)
    }

    private func address(of peer: Member) async -> String? {
        if let known = neighbour.withLock(\.self), known.id == peer.id, .now - known.queriedAt < Self.addressTTL {
            return known.address
        }
        let response: Peerbuild_Peer_V1_LiveResponse? = try? await dialer.call(
            .live, at: peer.id, Peerbuild_Peer_V1_LiveRequest.with { $0.address = true }, timeout: Self.responseTimeout)
        let address = response.flatMap { Self.address($0.address, isOnThisMachine: peer.address.isLoopback) }
        neighbour.withLock { $0 = (peer.id, address, .now) }
        return address
    }

    /// Returns a node's URL if the client can open it.
    private static func address(_ text: String, isOnThisMachine: Bool) -> String? {
        guard text.utf8.count <= addressBytesMax, text.utf8.allSatisfy({ (0x21..<0x7F).contains($0) }),
            let url = HTTPAddress(text), url.isHTTP
        else { return nil }
        return isOnThisMachine || !PeerAddress(host: url.hostName, port: 0).isLoopback ? text : nil
    }
}

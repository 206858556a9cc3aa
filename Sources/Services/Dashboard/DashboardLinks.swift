internal import Cluster
internal import ClusterModel
internal import Foundation
internal import Gossip
internal import SwiftProtobuf
internal import Synchronization

/// Chooses the address in a build's dashboard link.
///
/// The link must still work after the coordinator has died. It uses the shared URL if one is configured, or else the
/// next node's dashboard. It uses the coordinator's own only if the client could reach no other. A client on another
/// machine gets no loopback address.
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

    init(own: (address: String, isShared: Bool)?, dialer: any PeerDialer) { (self.own, self.dialer) = (own, dialer) }

    func link(to reference: String, isClientRemote: Bool) async -> String? {
        guard let own else { return nil }
        let neighbour = own.isShared ? nil : await neighbourAddress()
        let reachable = neighbour.flatMap { Self.address($0, isOnThisMachine: !isClientRemote) }
        guard let address = reachable ?? ownAddress(isClientRemote: isClientRemote) else { return nil }
        return reference.addingPercentEncoding(withAllowedCharacters: Self.plain).map { "\(address)/#b/\($0)" }
    }

    /// Returns the shared URL or this node's own, if the client can open it.
    func ownAddress(isClientRemote: Bool) -> String? {
        own.flatMap { $0.isShared ? $0.address : Self.address($0.address, isOnThisMachine: !isClientRemote) }
    }

    private func neighbourAddress() async -> String? {
        let peers = dialer.livePeers.filter {
            $0.state == .alive && !$0.load.isDraining && !$0.metadata.capabilities.contains(.untrusted)
        }
        guard let peer = peers.first(where: { $0.id > dialer.selfID }) ?? peers.first else { return nil }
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
            let url = URL(string: text), ["http", "https"].contains(url.scheme), let host = url.host()
        else { return nil }
        return isOnThisMachine || !PeerAddress(host: host, port: 0).isLoopback ? text : nil
    }
}

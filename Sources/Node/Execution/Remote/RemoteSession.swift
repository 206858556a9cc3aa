internal import Cluster
internal import ClusterModel
internal import Foundation
internal import Interfaces
internal import Solver
internal import SwiftProtobuf

/// A client session as seen from an executor.
///
/// It forwards every request to the coordinator, which has the client.
final class RemoteSession: StepSession {
    /// A client has 60 s, because it may prompt for a password, and the coordinator may have to try a second client.
    private static let responseTimeout = Duration.seconds(130)

    typealias Kind = Peerbuild_Peer_V1_SessionRequest.OneOf_Kind

    private let requester: Requester
    let coordinator: PeerID
    let dialer: any PeerDialer

    /// `requester` identifies the client sessions at the coordinator: a dispatched vertex, or a build.
    init(requester: Requester, coordinator: PeerID, dialer: any PeerDialer) {
        self.requester = requester
        self.coordinator = coordinator
        self.dialer = dialer
    }

    func secret(_ id: String) async throws -> [UInt8]? {
        let reply = try await roundTrip(.secret(id))
        return reply.found ? [UInt8](reply.secret) : nil
    }

    func credentials(forHost host: String) async throws -> RegistryCredentials? {
        let reply = try await roundTrip(.credentialsHost(host))
        return reply.found ? RegistryCredentials(username: reply.username, secret: reply.password) : nil
    }

    func registryToken(for request: RegistryTokenRequest) async throws -> RegistryToken? {
        let reply = try await roundTrip(.registryToken(PeerMessage.tokenRequest(request)))
        return reply.found ? RegistryToken(text: reply.token, lifetimeSeconds: reply.tokenLifetimeSeconds) : nil
    }

    func hasSSHAgent(_ id: String) async throws -> Bool {
        try await roundTrip(.hasSshAgent_p(id)).found
    }

    func connectSSHAgent(_ id: String) async throws -> any ByteDuplex {
        let stream = try await dialer.open(.session, to: coordinator)
        try await stream.send(request(.sshAgent(id)))
        return StreamDuplex(stream)
    }

    func judgeProxyRequest(_ url: String) async throws -> ProxyDecision? {
        let reply = try await roundTrip(.proxyRequest(url))
        guard reply.found else { return nil }
        return reply.allowedURL.isEmpty ? .deny(reason: reply.denial) : .allow(url: reply.allowedURL)
    }

    func record(_ capture: ProxyCapture) async { _ = try? await roundTrip(.proxyCapture(PeerMessage.capture(capture))) }

    func confirmPresence() async throws { _ = try await roundTrip(.presence(true)) }

    /// Returns a request to the sessions of the requester.
    func request(_ kind: Kind, metadata: [String: String] = [:]) -> Peerbuild_Peer_V1_SessionRequest {
        .with {
            $0.requester = PeerMessage.requester(requester)
            $0.kind = kind
            $0.metadata = metadata
        }
    }

    private func roundTrip(_ kind: Kind) async throws -> Peerbuild_Peer_V1_SessionReply {
        let reply: Peerbuild_Peer_V1_SessionReply = try await dialer.call(
            .session, at: coordinator, request(kind), timeout: Self.responseTimeout)
        guard reply.error.isEmpty else { throw VertexFailure(reply.error) }
        return reply
    }
}

/// Adapts a peer stream to a byte stream.
final class StreamDuplex: ByteDuplex {
    private let stream: any PeerStream

    init(_ stream: any PeerStream) { self.stream = stream }

    func read() async throws -> [UInt8]? { try await stream.receive() }

    func write(_ bytes: [UInt8]) async throws {
        var rest = bytes[...]
        while !rest.isEmpty {
            try await stream.send([UInt8](rest.prefix(PeerStreamLimits.messageBytesMax)))
            rest = rest.dropFirst(PeerStreamLimits.messageBytesMax)
        }
    }

    func finishWriting() async { await stream.finish() }
    func close() { stream.reset() }
}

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

    private let requester: Requester
    private let coordinator: PeerID
    private let dialer: any PeerDialer

    /// `requester` identifies the client sessions at the coordinator: a dispatched vertex, or a build.
    init(requester: Requester, coordinator: PeerID, dialer: any PeerDialer) {
        self.requester = requester
        self.coordinator = coordinator
        self.dialer = dialer
    }

    func secret(_ id: String) async throws -> [UInt8]? {
        let reply = try await roundTrip { $0.secret = id }
        return reply.found ? [UInt8](reply.secret) : nil
    }

    func credentials(forHost host: String) async throws -> RegistryCredentials? {
        let reply = try await roundTrip { $0.credentialsHost = host }
        return reply.found ? RegistryCredentials(username: reply.username, secret: reply.password) : nil
    }

    func registryToken(for request: RegistryTokenRequest) async throws -> RegistryToken? {
        let reply = try await roundTrip { $0.registryToken = PeerMessage.tokenRequest(request) }
        return reply.found ? RegistryToken(text: reply.token, lifetimeSeconds: reply.tokenLifetimeSeconds) : nil
    }

    func hasSSHAgent(_ id: String) async throws -> Bool {
        try await roundTrip { $0.hasSshAgent_p = id }.found
    }

    func connectSSHAgent(_ id: String) async throws -> any ByteDuplex {
        let stream = try await dialer.open(.session, to: coordinator)
        try await stream.send(
            Peerbuild_Peer_V1_SessionRequest.with {
                $0.requester = PeerMessage.requester(requester)
                $0.sshAgent = id
            })
        return StreamDuplex(stream)
    }

    private func roundTrip(
        _ fill: (inout Peerbuild_Peer_V1_SessionRequest) -> Void
    ) async throws -> Peerbuild_Peer_V1_SessionReply {
        var request = Peerbuild_Peer_V1_SessionRequest()
        request.requester = PeerMessage.requester(requester)
        fill(&request)
        let reply: Peerbuild_Peer_V1_SessionReply = try await dialer.call(
            .session, at: coordinator, request, timeout: Self.responseTimeout)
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

package import Cluster
package import ClusterModel
internal import Foundation
package import Interfaces
internal import Solver
internal import SwiftProtobuf

extension PeerService {
    /// Forwards a step's requests to the client's session at the coordinator.
    package static let session = Self("session")
}

/// Serves the sessions of this node's clients to steps on other nodes.
package struct SessionServer: NodeComponent {
    /// Returns the sessions of a requester; nil if its clients have disconnected.
    let session: @Sendable (Requester) async -> (any StepSession)?

    package init(session: @escaping @Sendable (Requester) async -> (any StepSession)?) {
        self.session = session
    }

    package func register(in services: inout PeerServiceRegistry) {
        services.register(.session) { stream, _ in try await serve(stream) }
    }

    /// Serves one request.
    ///
    /// For an SSH agent or an export, it relays the stream until it ends.
    package func serve(_ stream: any PeerStream) async throws {
        let request = try await stream.receive(Peerbuild_Peer_V1_SessionRequest.self)
        guard let session = await session(try PeerMessage.requester(request.requester)) else {
            try await stream.send(
                Peerbuild_Peer_V1_SessionReply.with { $0.error = "the client has disconnected" })
            await stream.finish()
            return
        }
        switch (request.kind, session as? any ClientSession) {
        case (.sshAgent(let id), _): return try await forward(try await session.connectSSHAgent(id), stream)
        case (.fileOutput(let index), let client?):
            return await relayExport(on: stream) {
                try await client.sendFile(exporter: Int(index), metadata: request.metadata) { sink in
                    while let bytes = try await stream.receive() { try await sink.write(bytes) }
                }
            }
        case (.directoryOutput(let index), let client?):
            return await relayExport(on: stream) {
                try await client.relayDirectory(
                    exporter: Int(index), metadata: request.metadata, from: Packets(stream: stream))
            }
        default: break
        }
        var reply = Peerbuild_Peer_V1_SessionReply()
        do {
            reply = try await answer(request, session)
        } catch {
            reply.error = "\(error)"
        }
        try await stream.send(reply)
        await stream.finish()
    }

    private func answer(
        _ request: Peerbuild_Peer_V1_SessionRequest, _ session: any StepSession
    ) async throws -> Peerbuild_Peer_V1_SessionReply {
        var reply = Peerbuild_Peer_V1_SessionReply()
        switch request.kind {
        case .secret(let id):
            guard let secret = try await session.secret(id) else { break }
            reply.found = true
            reply.secret = Data(secret)
        case .credentialsHost(let host):
            guard let credentials = try await session.credentials(forHost: host) else { break }
            reply.found = true
            reply.username = credentials.username
            reply.password = credentials.secret
        case .registryToken(let message):
            guard let token = try await session.registryToken(for: PeerMessage.tokenRequest(message)) else { break }
            reply.found = true
            reply.token = token.text
            reply.tokenLifetimeSeconds = token.lifetimeSeconds
        case .hasSshAgent_p(let id): reply.found = try await session.hasSSHAgent(id)
        case .proxyRequest(let url):
            switch try await session.judgeProxyRequest(url) {
            case .allow(let target):
                reply.found = true
                reply.allowedURL = target
            case .deny(let reason):
                reply.found = true
                reply.denial = reason
            case nil: break
            }
        case .proxyCapture(let message): await session.record(try PeerMessage.capture(message))
        case .presence: try await session.confirmPresence()
        case .sshAgent, .fileOutput, .directoryOutput, nil: throw PeerCallError.malformed("an empty session request")
        }
        return reply
    }

    /// Relays to the client an export that another node produces, and reports the outcome to that node.
    private func relayExport(on stream: any PeerStream, _ body: () async throws -> Void) async {
        var reply = Peerbuild_Peer_V1_SessionReply()
        do { try await body() } catch { reply.error = "\(error)" }
        do {
            try await stream.send([OutputFrameType.reply] + reply.serializedBytes())
            await stream.finish()
        } catch {
            // The exporting node is gone.
            stream.reset()
        }
    }

    private final class Packets: ByteDuplex {
        private let stream: any PeerStream

        init(stream: any PeerStream) { self.stream = stream }

        func read() async throws -> [UInt8]? { try await stream.receive().map { Array($0.dropFirst()) } }
        func write(_ bytes: [UInt8]) async throws { try await stream.send([OutputFrameType.packet] + bytes) }
        func finishWriting() async {}
        func close() { stream.reset() }
    }

    private func forward(_ agent: any ByteDuplex, _ stream: any PeerStream) async throws {
        defer {
            agent.close()
            stream.reset()
        }
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask {
                while let bytes = try await stream.receive() { try await agent.write(bytes) }
                await agent.finishWriting()
            }
            group.addTask {
                while let bytes = try await agent.read() { try await stream.send(bytes) }
                await stream.finish()
            }
            try await group.waitForAll()
        }
    }
}

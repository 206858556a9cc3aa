internal import FoundationEssentials
internal import GRPCCore
internal import Interfaces
internal import Protos
internal import SwiftProtobuf
internal import Tasks

/// One connection to a client's SSH agent, as a byte stream over a call in the session.
final class SSHAgentConnection: ByteDuplex {
    /// The number of chunks buffered in each direction.
    private static let piecesMax = 8
    /// The largest chunk, as in BuildKit's forwarder.
    private static let pieceBytesMax = 32 << 10

    private let incoming = BoundedChannel<[UInt8]>(capacity: piecesMax)
    private let outgoing = BoundedChannel<[UInt8]>(capacity: piecesMax)
    private let closed = Promise<Void>()

    func read() async throws -> [UInt8]? { try await incoming.next() }

    func write(_ bytes: [UInt8]) async throws {
        if let outcome = closed.outcome { try outcome.get() }
        try await ChunkingSink(pieceBytesMax: Self.pieceBytesMax) { try await self.outgoing.send(Array($0)) }.write(
            bytes)
    }

    func finishWriting() async { outgoing.finish() }

    func close() {
        closed.fulfil(())
        outgoing.finish()
        incoming.finish()
    }

    /// Forwards the connection until the agent ends it or `close` is called.
    func run(agent id: String, on session: TunneledSession) async {
        try? await firstToEnd {
            do {
                try await self.forward(agent: id, on: session)
                self.incoming.finish()
                self.closed.fulfil(())
            } catch {
                let error = session.translated(error)
                self.incoming.finish(throwing: error)
                self.closed.fail(error)
            }
            self.outgoing.finish()
        } or: {
            try await self.closed.value
        }
    }

    private func forward(agent id: String, on session: TunneledSession) async throws {
        try await Moby_Sshforward_V1_SSH.Client(wrapping: session.client).forwardAgent(
            metadata: ["buildkit.ssh.id": .string(id.isEmpty ? "default" : id)], options: session.callOptions
        ) { writer in
            while let piece = try await self.outgoing.next() {
                try await writer.write(.with { $0.data = Data(piece) })
            }
        } onResponse: { response in
            for try await message in response.messages { try await self.incoming.send(Array(message.data)) }
        }
    }
}

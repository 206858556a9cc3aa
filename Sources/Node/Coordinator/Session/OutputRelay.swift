internal import ClusterModel
internal import Execution
internal import Foundation
internal import Cluster
internal import Interfaces
internal import SwiftProtobuf

/// The home node's end of an output that another node makes: passes it on to the client.
struct OutputRelay: Sendable {
    let session: any ClientSession
    let stream: any PeerStream

    func file(exporter index: UInt32, metadata: [String: String]) async {
        await reply {
            try await session.sendFile(exporter: Int(index), metadata: metadata) { [stream] sink in
                while let bytes = try await stream.receive() { try await sink.write(bytes) }
            }
        }
    }

    func directory(exporter index: UInt32, metadata: [String: String]) async {
        await reply {
            try await session.relayDirectory(
                exporter: Int(index), metadata: metadata, from: Packets(stream: stream))
        }
    }

    /// Tells the exporting node how it ended.
    private func reply(_ body: () async throws -> Void) async {
        var reply = Peerbuild_Peer_V1_SessionReply()
        do { try await body() } catch { reply.error = "\(error)" }
        do {
            try await stream.send([OutputFrameType.reply] + reply.serializedBytes())
            await stream.finish()
        } catch {
            // It has gone, and the export with it.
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
}

internal import Protos
internal import FileSync
internal import GRPCCore
package import Interfaces
internal import SwiftProtobuf

/// Sends trees in fsutil's protocol over a connection whose pieces are its packets.
package struct ClientTreeSender: TreeSender {
    package init() {}

    package func send(
        _ directory: SentDirectory, to client: any ByteDuplex, progress: @escaping @Sendable (Int64) -> Void
    ) async throws {
        let packets = AsyncThrowingStream {
            try await client.read().map { try Fsutil_Types_Packet(serializedBytes: $0) }
        }
        try await DirectorySender(root: directory.path, times: directory.times).run(
            packets: packets, send: { try await client.write($0.serializedBytes()) }, progress: progress)
    }
}

extension TunneledSession {
    func relayDirectory(exporter index: Int, metadata: [String: String], from sender: any ByteDuplex) async throws {
        do {
            // As with a tree of this node, the client may answer the end of the call with a cancellation.
            try await DuplexCall<Fsutil_Types_Packet, Fsutil_Types_Packet>.run(
                Moby_Filesync_V1_FileSend.Method.DiffCopy.descriptor, on: self,
                metadata: SyncMetadata.ofDirectory(exporter: index, metadata), needsStatus: false
            ) { call in
                try await withThrowingTaskGroup(of: Bool.self) { group in
                    group.addTask {
                        while let packet = try await call.receive() {
                            try await sender.write(packet.serializedBytes())
                            // Nothing follows these, and the client ends its side only after ours.
                            if packet.type == .packetFin || packet.type == .packetErr { break }
                        }
                        return false
                    }
                    group.addTask {
                        while let bytes = try await sender.read() {
                            try await call.send(Fsutil_Types_Packet(serializedBytes: bytes))
                        }
                        return true
                    }
                    // The sender has the last word.
                    while try await group.next() == false {}
                    group.cancelAll()
                }
            }
        } catch {
            throw meaning(of: error)
        }
    }
}

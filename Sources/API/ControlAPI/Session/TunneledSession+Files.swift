internal import Protos
internal import FileSync
internal import FoundationEssentials
internal import GRPCCore
internal import GRPCTransport
internal import Interfaces
internal import SwiftProtobuf
internal import Tasks

/// Files that come from the client and files that go to it.
extension TunneledSession {
    /// Bytes of a file that one message carries.
    private static var pieceBytesMax: Int { 64 << 10 }

    func receiveDirectory(
        _ request: DirectoryRequest, into directory: String, progress: @escaping @Sendable (Int64) -> Void
    ) async throws -> DirectoryChanges {
        guard serves(Self.diffCopy) else { throw SessionError.notServed(method: Self.diffCopy) }
        let comparison: DirectoryReceiver.Comparison = sharedKey.isEmpty ? .doubtedMetadata : .checkedMetadata
        let receiver = DirectoryReceiver(
            root: directory, comparison: request.comparison == .none ? .none : comparison,
            wanted: request.wholePatterns, isPrivate: true)
        do {
            let received = try await withSilenceLimit(Self.filesTimeout) { [transport] heard in
                try await transport.withBulkCall(
                    Moby_Filesync_V1_FileSync.Method.DiffCopy.descriptor, metadata: SyncMetadata.of(request)
                ) { call in
                    let packets = PacketCall(call, heard: heard)
                    do {
                        let outcome = try await receiver.run(packets: packets, send: packets.send, progress: progress)
                        // The client says FIN last; what becomes of the stream after that does not matter.
                        await call.finish()
                        return outcome
                    } catch {
                        await packets.flush()
                        throw error
                    }
                }
            }
            guard let outcome = received else {
                throw SessionError.late(
                    "the directory \(request.name)", seconds: Self.filesTimeout.components.seconds)
            }
            guard !outcome.isOtherTree else {
                var whole = request
                whole.comparison = .none
                return try await receiveDirectory(whole, into: directory, progress: progress)
            }
            return DirectoryChanges(entries: outcome.entries, bytes: outcome.bytes)
        } catch {
            throw meaning(of: error)
        }
    }

    func sendFile(
        exporter index: Int, metadata: [String: String],
        _ write: @escaping @Sendable (any ByteSink) async throws -> Void
    ) async throws {
        typealias Call = DuplexCall<Moby_Filesync_V1_BytesMessage, Moby_Filesync_V1_BytesMessage>
        do {
            try await Call.run(
                Moby_Filesync_V1_FileSend.Method.DiffCopy.descriptor, on: self,
                metadata: SyncMetadata.of(exporter: index, metadata)
            ) { call in
                try await write(
                    PieceSink(pieceBytesMax: Self.pieceBytesMax) { piece in
                        try await call.send(.with { $0.data = Data(piece) })
                    })
            }
        } catch let error as RPCError where error.code == .alreadyExists {
            // The client has the file and wants no more of it.
        } catch {
            throw meaning(of: error)
        }
    }

    func sendDirectory(
        exporter index: Int, _ directory: SentDirectory, progress: @escaping @Sendable (Int64) -> Void
    ) async throws {
        let sender = DirectorySender(root: directory.path, times: directory.times)
        do {
            // Same method as `sendFile`, other messages: the client knows which by its exporter. It may answer the end
            // of the call with a cancellation, after everything has arrived.
            try await DuplexCall<Fsutil_Types_Packet, Fsutil_Types_Packet>.run(
                Moby_Filesync_V1_FileSend.Method.DiffCopy.descriptor, on: self,
                metadata: SyncMetadata.ofDirectory(exporter: index, [:]), needsStatus: false
            ) { call in
                try await sender.run(packets: call.answers, send: { try await call.send($0) }, progress: progress)
            }
        } catch {
            throw meaning(of: error)
        }
    }
}

internal import FileSync
internal import FoundationEssentials
internal import GRPCCore
internal import GRPCTransport
internal import GoFormats
package import Interfaces
internal import Protos
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// File transfers from and to the client.
extension TunneledSession {
    /// The largest chunk of a file per message.
    private static var pieceBytesMax: Int { 64 << 10 }

    func receiveDirectory(
        _ request: DirectoryRequest, into sink: any DirectorySink, progress: @escaping @Sendable (Int64) -> Void
    ) async throws {
        guard serves("/moby.filesync.v1.FileSync/DiffCopy") else { throw SessionError("no local sources enabled") }
        let receiver = DirectoryReceiver(into: sink, for: request)
        let timedOut = SessionError.timedOut("the directory \(request.name)", after: Self.filesTimeout)
        try await translatingErrors {
            try await withIdleTimeout(Self.filesTimeout, orThrow: timedOut) { [transport] recordActivity in
                try await transport.withBulkCall(
                    Moby_Filesync_V1_FileSync.Method.DiffCopy.descriptor, metadata: SyncMetadata.of(request)
                ) { call in
                    let packets = PacketCall(call, recordActivity: recordActivity)
                    do {
                        try await receiver.run(packets: packets, send: packets.send, progress: progress)
                        await packets.flush()
                        call.finish()
                    } catch {
                        await packets.flush()
                        throw error
                    }
                }
            }
        }
    }

    func sendFile(
        exporter index: Int, metadata: [String: String],
        _ write: @escaping @Sendable (any ByteSink) async throws -> Void
    ) async throws {
        typealias Call = DuplexCall<Moby_Filesync_V1_BytesMessage, Moby_Filesync_V1_BytesMessage>
        // The client may already have the file.
        try await translatingErrors(returning: (), for: [.alreadyExists]) {
            try await Call.run(
                Moby_Filesync_V1_FileSend.Method.DiffCopy.descriptor, on: self,
                metadata: SyncMetadata.of(exporter: index, metadata)
            ) { call in
                let sink: BufferedSink = BufferedSink(
                    ChunkingSink(pieceBytesMax: Self.pieceBytesMax) { piece in
                        try await call.send(.with { $0.data = Data(piece) })
                    })
                try await write(sink)
                try await sink.flush()
            }
        }
    }

    func sendDirectory(
        exporter index: Int, _ directory: SentDirectory, progress: @escaping @Sendable (Int64) -> Void
    ) async throws {
        let sender = DirectorySender(root: directory.path, times: directory.times)
        try await exportDirectory(exporter: index, metadata: [:]) { call in
            try await sender.run(packets: call.responses, send: { try await call.send($0) }, progress: progress)
        }
    }

    func relayDirectory(exporter index: Int, metadata: [String: String], from sender: any ByteDuplex) async throws {
        try await exportDirectory(exporter: index, metadata: metadata) { call in
            try await withThrowingTaskGroup(of: Bool.self) { group in
                group.addTask {
                    while let packets = try await call.responses.takeAll() {
                        try await sender.write(PacketBatch.encoded(packets))
                        // No packet follows these, and the client closes its side only after ours.
                        if packets.contains(where: { $0.type == .packetFin || $0.type == .packetErr }) { break }
                    }
                    return false
                }
                group.addTask {
                    while let bytes = try await sender.read() {
                        try await call.send(PacketBatch.decoded(bytes))
                    }
                    return true
                }
                // The relay ends when the sender does.
                while try await group.next() == false {}
                group.cancelAll()
            }
        }
    }

    /// Runs the call in which the client receives a directory.
    private func exportDirectory(
        exporter index: Int, metadata: [String: String],
        _ body: @escaping @Sendable (DuplexCall<Fsutil_Types_Packet, Fsutil_Types_Packet>) async throws -> Void
    ) async throws {
        var headers = SyncMetadata.of(exporter: index, metadata)
        // All platforms are sent in one call. A client that deletes all other files requires this header.
        headers.addString("1", forKey: "buildkit-exporter-multi-platform")
        try await translatingErrors {
            // The method is that of `sendFile`, with other messages; the client knows which from its exporter. It may
            // respond to the end of the call with a cancellation, after everything has arrived.
            try await DuplexCall.run(
                Moby_Filesync_V1_FileSend.Method.DiffCopy.descriptor, on: self, metadata: headers, needsStatus: false,
                body)
        }
    }
}

/// Sends directories in the fsutil protocol, over a stream with one `PacketBatch` per chunk.
package struct FSUtilTreeSender: TreeSender {
    package init() {}

    package func send(
        _ directory: SentDirectory, to client: any ByteDuplex, progress: @escaping @Sendable (Int64) -> Void
    ) async throws {
        let unread: Mutex<ArraySlice<Fsutil_Types_Packet>> = Mutex([])
        let packets = AsyncThrowingStream<Fsutil_Types_Packet, any Error> {
            while unread.withLock(\.isEmpty), let bytes = try await client.read() {
                let batch: [Fsutil_Types_Packet] = try PacketBatch.decoded(bytes)
                unread.withLock { $0 = batch[...] }
            }
            return unread.withLock { $0.popFirst() }
        }
        try await DirectorySender(root: directory.path, times: directory.times).run(
            packets: packets, send: { try await client.write(PacketBatch.encoded($0)) }, progress: progress)
    }
}

/// The packets of a file sync, for the single task that reads and responds to them.
///
/// Outgoing packets are buffered until that task has read all received ones, and are then sent together.
final class PacketCall: AsyncSequence, AsyncIteratorProtocol {
    typealias Packet = Fsutil_Types_Packet

    private let call: BulkCall
    private let recordActivity: () -> Void
    private var unread: ArraySlice<[UInt8]> = []
    private var unsent: [[UInt8]] = []

    /// Calls `recordActivity` whenever packets arrive.
    init(_ call: BulkCall, recordActivity: @escaping () -> Void) {
        self.call = call
        self.recordActivity = recordActivity
    }

    func makeAsyncIterator() -> PacketCall { self }

    func next() async throws -> Packet? {
        if unread.isEmpty {
            await flush()
            unread = try await call.receive()?[...] ?? []
            recordActivity()
        }
        guard let bytes = unread.popFirst() else { return nil }
        do {
            return try Packet(serializedBytes: bytes)
        } catch {
            throw RPCError(code: .invalidArgument, message: "invalid file sync packet: \(error)")
        }
    }

    func send(_ packet: Packet) throws { unsent.append(try packet.serializedBytes()) }

    /// Sends the buffered packets.
    func flush() async {
        await call.send(unsent)
        unsent = []
    }
}

/// The headers that tell a client which of its directories or exporters a call is for.
enum SyncMetadata {
    static func of(_ request: DirectoryRequest) -> Metadata {
        var metadata = Metadata()
        add([request.name], as: "dir-name", to: &metadata)
        add(request.includePatterns, as: "include-patterns", to: &metadata)
        add(request.excludePatterns, as: "exclude-patterns", to: &metadata)
        add(request.followPaths, as: "followpaths", to: &metadata)
        // Other clients ignore the header. A transfer of metadata must not make the client read every file.
        if request.comparison == .metadata, request.contentPatterns == nil {
            metadata.addString("1", forKey: DirectoryRequest.digestsHeader)
        }
        return metadata
    }

    static func of(exporter index: Int, _ entries: [String: String]) -> Metadata {
        var metadata = Metadata()
        metadata.addString(String(index), forKey: "buildkit-attachable-exporter-id")
        for (key, value) in entries.sorted(by: { $0.key < $1.key }) {
            // Headers must be printable, so other entries are skipped.
            guard isPrintable(value), isPrintable(key), !key.contains(" ") else { continue }
            metadata.addString(value, forKey: "exporter-md-" + key.lowercased())
        }
        return metadata
    }

    /// Adds one header per value.
    ///
    /// If any value is not printable ASCII, all are escaped, which a second header indicates.
    private static func add(_ values: [String], as key: String, to metadata: inout Metadata) {
        guard !values.isEmpty else { return }
        let isPlain = values.allSatisfy(isPrintable)
        for value in values { metadata.addString(isPlain ? value : escaped(value), forKey: key) }
        if !isPlain { metadata.addString("1", forKey: key + "-encoded") }
    }

    private static func isPrintable(_ text: String) -> Bool {
        text.utf8.allSatisfy { (0x20...0x7E).contains($0) }
    }

    /// Escapes like Go's `url.QueryEscape`.
    static func escaped(_ text: String) -> String {
        PercentEncoding.encode(text, keeping: " ").replacing(" ", with: "+")
    }
}

internal import FileSync
internal import Foundation
internal import FoundationEssentials
internal import GRPCCore
internal import GRPCTransport
package import Interfaces
internal import Protos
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
        let comparison: DirectoryReceiver.Comparison = sharedKey.isEmpty ? .untrustedMetadata : .checkedMetadata
        let receiver = DirectoryReceiver(
            root: directory, comparison: request.comparison == .none ? .none : comparison,
            wanted: request.contentPatterns, isPrivate: true)
        do {
            let received = try await withIdleTimeout(Self.filesTimeout) { [transport] recordActivity in
                try await transport.withBulkCall(
                    Moby_Filesync_V1_FileSync.Method.DiffCopy.descriptor, metadata: SyncMetadata.of(request)
                ) { call in
                    let packets = PacketCall(call, recordActivity: recordActivity)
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
                throw SessionError.timedOut(
                    "the directory \(request.name)", seconds: Self.filesTimeout.components.seconds)
            }
            guard !outcome.isDifferentDirectory else {
                var whole = request
                whole.comparison = .none
                return try await receiveDirectory(whole, into: directory, progress: progress)
            }
            return DirectoryChanges(entries: outcome.entries, bytes: outcome.bytes)
        } catch {
            throw translated(error)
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
                    ChunkingSink(pieceBytesMax: Self.pieceBytesMax) { piece in
                        try await call.send(.with { $0.data = Data(piece) })
                    })
            }
        } catch let error as RPCError where error.code == .alreadyExists {
            // The client has the file and wants no more of it.
        } catch {
            throw translated(error)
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
                try await sender.run(packets: call.responses, send: { try await call.send($0) }, progress: progress)
            }
        } catch {
            throw translated(error)
        }
    }
}

/// Sends trees in fsutil's protocol over a connection whose pieces are its packets.
package struct FSUtilTreeSender: TreeSender {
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
            throw translated(error)
        }
    }
}

/// The packets of a file sync, for the one task that reads and answers them.
///
/// Answers wait until that task has read all packets that have arrived, and then travel together.
final class PacketCall: AsyncSequence, AsyncIteratorProtocol {
    typealias Packet = Fsutil_Types_Packet

    private let call: BulkCall
    private let recordActivity: () -> Void
    private var unread: ArraySlice<[UInt8]> = []
    private var unsent: [[UInt8]] = []

    /// Calls `heard` whenever packets have arrived.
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

    /// Sends the answers that wait.
    func flush() async {
        await call.send(unsent)
        unsent = []
    }
}

/// The headers by which a client knows which of its directories or exporters is meant.
enum SyncMetadata {
    static func of(_ request: DirectoryRequest) -> Metadata {
        var metadata = Metadata()
        add([request.name], as: "dir-name", to: &metadata)
        add(request.includePatterns, as: "include-patterns", to: &metadata)
        add(request.excludePatterns, as: "exclude-patterns", to: &metadata)
        add(request.followPaths, as: "followpaths", to: &metadata)
        return metadata
    }

    static func of(exporter index: Int, _ entries: [String: String]) -> Metadata {
        var metadata = Metadata()
        metadata.addString(String(index), forKey: "buildkit-attachable-exporter-id")
        for (key, value) in entries.sorted(by: { $0.key < $1.key }) {
            // Header names are lower case, and their values printable; other entries can't be said this way.
            guard isPrintable(value), isPrintable(key), !key.contains(" ") else { continue }
            metadata.addString(value, forKey: "exporter-md-" + key.lowercased())
        }
        return metadata
    }

    /// The same for a directory.
    ///
    /// All platforms come in the one call: a client that is to remove everything else waits for that word.
    static func ofDirectory(exporter index: Int, _ entries: [String: String]) -> Metadata {
        var metadata = of(exporter: index, entries)
        metadata.addString("1", forKey: "buildkit-exporter-multi-platform")
        return metadata
    }

    /// Adds one header a value; if any of them is not printable ASCII, all are escaped, and a second header says so.
    private static func add(_ values: [String], as key: String, to metadata: inout Metadata) {
        guard !values.isEmpty else { return }
        let isPlain = values.allSatisfy(isPrintable)
        for value in values { metadata.addString(isPlain ? value : escaped(value), forKey: key) }
        if !isPlain { metadata.addString("1", forKey: key + "-encoded") }
    }

    private static func isPrintable(_ text: String) -> Bool {
        text.utf8.allSatisfy { (0x20...0x7E).contains($0) }
    }

    /// As Go's `url.QueryEscape` does it.
    static func escaped(_ text: String) -> String {
        let unreserved = CharacterSet(charactersIn: "a"..."z").union(CharacterSet(charactersIn: "A"..."Z"))
            .union(CharacterSet(charactersIn: "0123456789-_.~ "))
        return (text.addingPercentEncoding(withAllowedCharacters: unreserved) ?? text).replacing(" ", with: "+")
    }
}

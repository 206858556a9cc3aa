internal import Foundation
package import Interfaces
internal import OCI
package import Protos

/// Receives a directory tree over the fsutil protocol, into a local directory or a `DirectorySink`.
package struct DirectoryReceiver: Sendable {
    package typealias Packet = Fsutil_Types_Packet

    /// The owner of the received entries.
    package enum Ownership: Sendable, Hashable {
        /// Keeps the sender's owners, which requires root privileges.
        case asSent
        case fixed(uid: UInt32, gid: UInt32)
    }

    /// Limits the entries of a tree, since each uses memory until the end.
    private static let entriesMax: UInt32 = 10_000_000
    /// Limits the files whose content is interleaved; senders read four at a time.
    private static let filesAtOnceMax = 64
    /// Bytes of content between progress reports.
    private static let progressBytes: Int64 = 256 << 10

    private let makeTarget: @Sendable () throws -> any ReceiverTarget
    /// Whether a file that the sender cannot open is an error; the protocol sends it as empty.
    private let requiresContent: Bool
    /// Whether it waits a round trip for the sender's last packet, which carries nothing.
    private let awaitsReply: Bool

    /// Creates a receiver that makes the existing directory `root` match the tree; `merging` keeps unlisted entries.
    ///
    /// It never touches anything outside the root or follows a symbolic link, whatever the sender lists. Every file is
    /// requested, because with `SOURCE_DATE_EPOCH` all have the same time. After an error the directory holds a mix of
    /// complete old and new files.
    package init(root: String, merging: Bool = false, ownership: Ownership = .asSent) {
        makeTarget = { ReceivedTree(root: try .openRoot(root), isMerging: merging, ownership: ownership) }
        requiresContent = false
        awaitsReply = true
    }

    /// Creates a receiver for the build context of a request.
    package init(into sink: any DirectorySink, for request: DirectoryRequest) {
        // A frontend asks for ignore files in this way, and would take an empty one for a file without rules.
        let hasIgnoreFile: Bool = request.followPaths.contains { $0.hasSuffix(".dockerignore") }
        self.init(
            into: sink, wanted: request.contentPatterns, requiresContent: hasIgnoreFile && request.comparison == .none)
    }

    /// Creates a receiver for a build context.
    ///
    /// If `wanted` has patterns, `sink` gets only the matching entries, and the full list as `.fsutil-metadata`.
    package init(into sink: any DirectorySink, wanted: [String]? = nil, requiresContent: Bool = false) {
        self.requiresContent = requiresContent
        awaitsReply = false
        makeTarget = { ReceivedList(sink: sink, filter: try wanted.map { try MetadataOnlyFilter(wanting: $0) }) }
    }

    /// Receives one tree, and calls `progress` with the bytes of content received so far.
    package func run<Packets: AsyncSequence>(
        packets: Packets, send: (Packet) async throws -> Void, progress: (Int64) -> Void = { _ in }
    ) async throws where Packets.Element == Packet {
        try await FileSyncError.reporting(to: send) { try await receive(packets, send, progress) }
    }

    private func receive<Packets: AsyncSequence>(
        _ packets: Packets, _ send: (Packet) async throws -> Void, _ progress: (Int64) -> Void
    ) async throws where Packets.Element == Packet {
        let target = try makeTarget()
        defer { target.removeUnfinished() }
        var iterator = packets.makeAsyncIterator()
        var (window, arriving) = (RequestWindow(), Set<UInt32>())
        var (isListed, isFinished) = (false, false)
        var (listed, bytes, reported) = (UInt32(0), Int64(0), Int64(0))
        var withoutContent: [UInt32: String] = [:]
        while let packet = try await Self.next(&iterator, endsQuietly: isFinished) {
            switch packet.type {
            case .packetStat where isListed: throw FileSyncError.protocolViolation("the list continues after its end")
            case .packetStat where packet.hasStat:
                guard listed < Self.entriesMax else {
                    throw FileSyncError.protocolViolation("more than \(Self.entriesMax) entries")
                }
                if try target.add(packet.stat, listed, digest: Digest(bytes: packet.data)) { window.enqueue(listed) }
                if requiresContent, packet.stat.size > 0 { withoutContent[listed] = packet.stat.path }
                listed += 1
            case .packetStat:
                isListed = true
                try await target.endList()
            case .packetData:
                guard window.isRequested(packet.id) else {
                    throw FileSyncError.protocolViolation("content of file \(packet.id) was not requested")
                }
                guard !arriving.insert(packet.id).inserted || arriving.count <= Self.filesAtOnceMax else {
                    throw FileSyncError.protocolViolation("content of more than \(Self.filesAtOnceMax) files at once")
                }
                if let path = withoutContent.removeValue(forKey: packet.id), packet.data.isEmpty {
                    throw FileSyncError.unreadable(path)
                }
                try packet.data.withUnsafeBytes { try target.receive($0, for: packet.id) }
                if packet.data.isEmpty {
                    arriving.remove(packet.id)
                    window.recordEnd(of: packet.id)
                }
                bytes += Int64(packet.data.count)
                if bytes >= reported + Self.progressBytes || reported == 0 {
                    reported = bytes
                    progress(reported)
                }
            case .packetErr: throw FileSyncError.remote(packet.failureText)
            case .packetFin where isFinished: return
            default:
                throw FileSyncError.protocolViolation("a sender sent packet type \(packet.type.rawValue) too early")
            }
            if isListed, window.isEmpty {
                if bytes > reported { progress(bytes) }
                for id in try await target.finish() { window.enqueue(id) }
                isFinished = window.isEmpty
                if isFinished { try await send(.finish) }
                if isFinished, !awaitsReply { return }
            }
            while let id = window.next() { try await send(.request(id)) }
        }
        guard isFinished else { throw FileSyncError.endedEarly }
    }

    /// Returns the next packet.
    ///
    /// A sender that disconnects after the transfer is complete, as BuildKit's does, is not an error.
    private static func next<Iterator: AsyncIteratorProtocol>(
        _ iterator: inout Iterator, endsQuietly: Bool
    ) async throws -> Packet? where Iterator.Element == Packet {
        do {
            return try await iterator.next()
        } catch {
            guard endsQuietly else { throw error }
            return nil
        }
    }
}

/// Where a `DirectoryReceiver` puts a tree; the id of an entry is its position in the sender's list.
protocol ReceiverTarget: AnyObject {
    /// Takes the next entry, and returns whether to request its content now.
    func add(_ entry: Fsutil_Types_Stat, _ id: UInt32, digest: Digest?) throws -> Bool
    func endList() async throws
    /// Takes a chunk of a requested file; an empty chunk ends the file.
    func receive(_ bytes: UnsafeRawBufferPointer, for id: UInt32) throws
    /// Completes the tree once all requested files have arrived, or else returns more files to request.
    func finish() async throws -> [UInt32]
    /// Removes files whose content is incomplete.
    func removeUnfinished()
}

/// Paces a receiver's file requests so that sending one never blocks.
///
/// fsutil's sender stops reading requests while its responses go unread, so a receiver that blocked on a request would
/// deadlock. Pacing is needed because the list can be any number of small files ahead of a large one.
struct RequestWindow {
    /// The maximum number of outstanding requests.
    ///
    /// A request has at most 13 bytes, so all of them fit into HTTP/2's initial window of 64 KiB. With a round trip of
    /// 100 ms they allow 20,000 files per second.
    static let requestedMax = 4_096

    private var wanted: ArraySlice<UInt32> = []
    private var requested: Set<UInt32> = []
    /// A full window reopens when it is half empty, so that requests are sent in batches.
    private var isFull = false

    var isEmpty: Bool { wanted.isEmpty && requested.isEmpty }

    mutating func enqueue(_ id: UInt32) { wanted.append(id) }

    /// Returns the id of the next file to request, or nil if none can be requested now.
    mutating func next() -> UInt32? {
        guard !isFull, let id = wanted.popFirst() else { return nil }
        requested.insert(id)
        isFull = requested.count >= Self.requestedMax
        return id
    }

    func isRequested(_ id: UInt32) -> Bool { requested.contains(id) }

    mutating func recordEnd(of id: UInt32) {
        requested.remove(id)
        if requested.count <= Self.requestedMax / 2 { isFull = false }
    }
}

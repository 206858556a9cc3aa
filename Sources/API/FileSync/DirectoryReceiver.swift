internal import Foundation
package import Interfaces
internal import OCI
package import Protos

/// Receives a directory tree over the fsutil protocol and updates a local directory to match it.
///
/// Files are written under a temporary name and then renamed, so other hard links to an old file keep their content.
/// The receiver never touches anything outside the root or follows a symbolic link, whatever the sender lists.
package struct DirectoryReceiver: Sendable {
    package typealias Packet = Fsutil_Types_Packet

    /// The method that decides whether an existing file is unchanged.
    package enum Comparison: Sendable {
        /// Compares type, mode, owner, size, modification time, device, link target and extended attributes.
        case metadata
        /// Also compares the content of some small files; a mismatch sets `isDifferentDirectory`.
        case checkedMetadata
        /// For a tree of unknown origin: compares the content of more files, including all with weak metadata.
        case untrustedMetadata
        /// Treats every file as changed.
        case none
    }

    /// The owner of the received entries.
    package enum Ownership: Sendable, Hashable {
        /// Keeps the sender's owners, which requires root privileges.
        case asSent
        case fixed(uid: UInt32, gid: UInt32)
    }

    /// Statistics of one transfer.
    package struct Outcome: Sendable, Hashable {
        /// Entries created, replaced or removed.
        package var entries = 0
        /// Bytes of content received.
        package var bytes: Int64 = 0
        /// Entries in the sender's list.
        package var listed = 0
        /// Whether the old tree came from a different directory with equal metadata, and must be received again in
        /// full.
        package var isDifferentDirectory = false

        package init() {}
    }

    /// Bytes of content between progress reports.
    private static let progressBytes: Int64 = 256 << 10

    private let root: String
    let comparison: Comparison
    let isMerging: Bool
    let isPrivate: Bool
    let ownership: Ownership
    let keeps: ListedFile.Check?
    let findCheckout: EarlierCheckout.Search?
    private let wanted: [String]?

    /// Creates a receiver for `root`, an existing directory.
    ///
    /// `merging` keeps unlisted entries and requests every file, as the `local` exporter does. If `wanted` has
    /// patterns, only matching entries are created, and the full list is written to `.fsutil-metadata`. `isPrivate`
    /// marks a node's copy of a context: nothing reads it until a run has succeeded, so new files need no temporary
    /// name, and it gets only the extended attributes of a context. A file with unchanged metadata is requested too if
    /// `keeps` rejects it. With `findCheckout`, no content is requested until the list has ended and that search has
    /// returned.
    package init(
        root: String, comparison: Comparison = .metadata, merging: Bool = false, ownership: Ownership = .asSent,
        wanted: [String]? = nil, isPrivate: Bool = false, keeps: ListedFile.Check? = nil,
        findCheckout: EarlierCheckout.Search? = nil
    ) {
        self.root = root
        self.wanted = wanted
        self.keeps = keeps
        self.findCheckout = findCheckout
        self.comparison = comparison
        isMerging = merging
        self.isPrivate = isPrivate
        self.ownership = ownership
    }

    /// Receives one tree, and calls `progress` with the bytes of content received so far.
    ///
    /// After an error the directory holds a mix of complete old and new files, which the next run repairs.
    package func run<Packets: AsyncSequence>(
        packets: Packets, send: (Packet) async throws -> Void, progress: (Int64) -> Void = { _ in }
    ) async throws -> Outcome where Packets.Element == Packet {
        try await FileSyncError.reporting(to: send) { try await receive(packets, send, progress) }
    }

    private func receive<Packets: AsyncSequence>(
        _ packets: Packets, _ send: (Packet) async throws -> Void, _ progress: (Int64) -> Void
    ) async throws -> Outcome where Packets.Element == Packet {
        let tree = ReceivedTree(root: try DirectoryHandle.openRoot(root), options: self)
        defer { tree.removeUnfinished() }
        var list = try wanted.map { try MetadataOnlyFilter(wanting: $0) }
        var iterator = packets.makeAsyncIterator()
        var isFinished = false
        var reported: Int64 = 0
        while let packet = try await Self.next(&iterator, endsQuietly: isFinished) {
            switch packet.type {
            case .packetStat where packet.hasStat:
                let id = try tree.nextID()
                let digest = Digest(bytes: packet.data)
                for entry in try list?.take(packet.stat) ?? [packet.stat] { try tree.add(entry, id, digest: digest) }
            case .packetStat: try await tree.endList()
            case .packetData:
                try packet.data.withUnsafeBytes { try tree.receive($0, for: packet.id) }
                if tree.outcome.bytes >= reported + Self.progressBytes || reported == 0 {
                    reported = tree.outcome.bytes
                    progress(reported)
                }
            case .packetErr: throw FileSyncError.remote(packet.failureText)
            case .packetFin where isFinished: return tree.outcome
            default:
                throw FileSyncError.protocolViolation("a sender sent packet type \(packet.type.rawValue) too early")
            }
            while let id = try tree.nextRequest() { try await send(.request(id)) }
            if tree.isComplete, !isFinished {
                if tree.outcome.bytes > reported { progress(tree.outcome.bytes) }
                try tree.finish()
                if let list { try tree.write(list) }
                try await send(.finish)
                isFinished = true
            }
        }
        guard tree.isComplete else { throw FileSyncError.endedEarly }
        return tree.outcome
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

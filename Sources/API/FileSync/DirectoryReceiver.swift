internal import Foundation
package import Protos

/// Receives a directory tree in the fsutil protocol and makes a local directory equal to it.
///
/// Files are written under a temporary name and renamed, so an old file with several names keeps its content. Nothing
/// outside the root is touched and no symbolic link is followed, whatever the sender lists.
package struct DirectoryReceiver: Sendable {
    package typealias Packet = Fsutil_Types_Packet

    /// How a file that is already here is recognised as unchanged.
    package enum Comparison: Sendable {
        /// By type, mode, owner, size, time of modification, device and link.
        case metadata
        /// So too, but some small files are read all the same; `isOtherTree` says if one of them had changed.
        case checkedMetadata
        /// So too, for a tree that may come from any directory: more files are read, and all with weak metadata.
        case untrustedMetadata
        /// Never.
        case none
    }

    /// Whom the received entries belong to.
    package enum Ownership: Sendable, Hashable {
        /// As the sender says; takes root's rights.
        case asSent
        case fixed(uid: UInt32, gid: UInt32)
    }

    /// What was done.
    package struct Outcome: Sendable, Hashable {
        /// Entries created, replaced or removed.
        package var entries = 0
        /// Bytes of content received.
        package var bytes: Int64 = 0
        /// Entries in the sender's list.
        package var listed = 0
        /// What was here came from another directory, which metadata did not tell: it must be received once more, whole.
        package var isDifferentDirectory = false

        package init() {}
    }

    /// Bytes of content between two reports of progress.
    private static let progressBytes: Int64 = 256 << 10

    private let root: String
    private let comparison: Comparison
    private let isMerging: Bool
    private let isPrivate: Bool
    private let ownership: Ownership
    private let wanted: [String]?

    /// Receives into `root`, an existing directory.
    ///
    /// `merging` keeps what is here and not in the list, and asks for every file, as exporter `local` does.
    /// With patterns in `wanted` only what they match is made; the whole list is then in the file `.fsutil-metadata`.
    /// Nobody reads a root that `isPrivate` until a run has succeeded, so new files are written under their own names.
    package init(
        root: String, comparison: Comparison = .metadata, merging: Bool = false, ownership: Ownership = .asSent,
        wanted: [String]? = nil, isPrivate: Bool = false
    ) {
        self.root = root
        self.wanted = wanted
        self.comparison = comparison
        isMerging = merging
        self.isPrivate = isPrivate
        self.ownership = ownership
    }

    /// Receives one tree.
    ///
    /// `progress` is told the bytes of content received so far.
    ///
    /// When this throws, the directory holds a mixture of old and new whole files; the next run repairs it.
    package func run<Packets: AsyncSequence>(
        packets: Packets, send: (Packet) async throws -> Void, progress: (Int64) -> Void = { _ in }
    ) async throws -> Outcome where Packets.Element == Packet {
        do {
            return try await receive(packets, send, progress)
        } catch let error as FileSyncError {
            if !error.isRemote { try? await send(.failure(error.description)) }
            throw error
        }
    }

    private func receive<Packets: AsyncSequence>(
        _ packets: Packets, _ send: (Packet) async throws -> Void, _ progress: (Int64) -> Void
    ) async throws -> Outcome where Packets.Element == Packet {
        let isChecking = comparison == .checkedMetadata || comparison == .untrustedMetadata
        let tree = ReceivedTree(
            root: try DirectoryHandle.openRoot(root), comparesMetadata: comparison != .none && !isMerging,
            check: isChecking ? ContentSampler(isKeyless: comparison == .untrustedMetadata) : nil, isMerging: isMerging,
            isPrivate: isPrivate, ownership: ownership)
        defer { tree.removeUnfinished() }
        var list = try wanted.map { try MetadataOnlyFilter(wanting: $0) }
        var iterator = packets.makeAsyncIterator()
        var isFinished = false
        var reported: Int64 = 0
        while let packet = try await Self.next(&iterator, endsQuietly: isFinished) {
            switch packet.type {
            case .packetStat where packet.hasStat:
                let id = try tree.nextID()
                for entry in try list?.take(packet.stat) ?? [packet.stat] { try tree.add(entry, id) }
            case .packetStat: try tree.endList()
            case .packetData:
                try packet.data.withUnsafeBytes { try tree.receive($0, for: packet.id) }
                if tree.outcome.bytes >= reported + Self.progressBytes || reported == 0 {
                    reported = tree.outcome.bytes
                    progress(reported)
                }
            case .packetErr: throw FileSyncError.remote(packet.failureText)
            case .packetFin where isFinished: return tree.outcome
            default: throw FileSyncError.protocolViolation("a sender sent packet type \(packet.type.rawValue) too early")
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

    /// The next packet.
    ///
    /// Once all is done, a sender that just goes away is no failure: BuildKit's does so.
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

/// Decides when a receiver asks for the files that it wants, so that its requests never have to wait for room.
///
/// fsutil's sender stops reading requests while nobody reads its answers. A receiver that waited to send one more request
/// would therefore wait for ever, and a list can run ahead of large files by any number of small ones.
struct RequestWindow {
    /// Files that are asked for and have not ended.
    ///
    /// A request has at most 13 bytes, so all fit into HTTP/2's first window of 64 KiB. With a round trip of 100 ms they
    /// allow 20,000 files a second.
    static let requestedMax = 4_096

    private var wanted: ArraySlice<UInt32> = []
    private var requested: Set<UInt32> = []
    /// A full window opens again when it is half empty, so that requests travel together.
    private var isFull = false

    mutating func enqueue(_ id: UInt32) { wanted.append(id) }

    /// The number of the next file to ask for, if there is room for one.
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

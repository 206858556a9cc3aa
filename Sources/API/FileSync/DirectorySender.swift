internal import DequeModule
internal import Files
internal import Foundation
internal import Glibc
internal import OCI
internal import PathPatterns
package import Protos
internal import Synchronization
internal import Tasks

/// Sends a directory tree over the fsutil protocol: the list of entries, and the content of requested files.
package struct DirectorySender: Sendable {
    /// The number of files sent concurrently, the same as in Go's sender.
    package static let concurrentFilesMax = 4
    /// Bytes of content in one packet.
    package static let chunkBytes = 32 * 1_024
    /// A batch is sent when it has this many bytes, or before the sender waits.
    private static let batchBytesMin: Int = 128 << 10
    /// What a packet counts in addition to its names and content.
    private static let packetBytes: Int = 128
    /// Entries listed between two rounds of content, so that the list stays ahead.
    private static let entriesPerRound = 32
    /// The entries whose files are hashed together, unless fewer already have `hashedBytesMax` bytes.
    private static let hashedEntriesMax = 512
    private static let hashedBytesMax: Int64 = 1 << 30

    package typealias Packet = Fsutil_Types_Packet

    /// Whether the list has the digest of each file's content.
    package enum Digests: Sendable {
        case omitted
        /// With a directory, the digests of a large tree are stored there, so that unchanged files are not read again.
        case listed(cacheDirectory: String?)
    }

    private let root: String
    private let includes: [String]
    private let excludes: [String]
    private let followPaths: [String]
    private let resetsOwner: Bool
    private let times: [String: Int64]
    private let digests: Digests

    /// Creates a sender for the tree below `root`.
    ///
    /// `include` and `exclude` are Moby patterns; an empty `include` selects everything. `followPaths` are additional
    /// includes whose links are followed inside the root. `resetsOwner` sends every entry as owned by root, as clients
    /// do. `times` overrides modification times (Unix nanoseconds) by first path component; the key "" covers all
    /// others.
    package init(
        root: String, include: [String] = [], exclude: [String] = [], followPaths: [String] = [],
        resetsOwner: Bool = false, times: [String: Int64] = [:], digests: Digests = .omitted
    ) {
        self.digests = digests
        self.root = root
        includes = include
        excludes = exclude
        self.followPaths = followPaths
        self.resetsOwner = resetsOwner
        self.times = times
    }

    /// Serves one receiver until it has everything it requested.
    ///
    /// `send` gets batches of packets, and is never called concurrently. `progress` receives the bytes of content sent so far. Local errors are
    /// reported to the receiver before they are thrown.
    package func run<Packets: AsyncSequence & Sendable>(
        packets: Packets, send: @escaping @Sendable ([Packet]) async throws -> Void,
        progress: @escaping @Sendable (Int64) -> Void = { _ in }
    ) async throws where Packets.Element == Packet {
        let requests = RequestQueue()
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask { await Self.read(packets, into: requests) }
            defer { group.cancelAll() }
            try await FileSyncError.reporting(to: { try await send([$0]) }) {
                try await sendAll(requests, send: send, progress: progress)
            }
        }
    }

    private static func read<Packets: AsyncSequence>(_ packets: Packets, into requests: RequestQueue) async
    where Packets.Element == Packet {
        do {
            for try await packet in packets {
                switch packet.type {
                case .packetReq: try requests.request(packet.id)
                case .packetFin: return requests.finish()
                case .packetErr: throw FileSyncError.remote(packet.failureText)
                default: throw FileSyncError.protocolViolation("a receiver sent packet type \(packet.type.rawValue)")
                }
            }
            throw FileSyncError.endedEarly
        } catch {
            requests.fail(error)
        }
    }

    private func sendAll(
        _ requests: RequestQueue, send: ([Packet]) async throws -> Void, progress: (Int64) -> Void
    ) async throws {
        let handle = try DirectoryHandle.openRoot(root)
        var included: [String] = includes
        // Followed paths are included together with every symbolic link on their way and its target.
        if !followPaths.isEmpty { included += try SymlinkFollower.resolve(followPaths, below: handle) }
        // A pattern that is the root itself includes everything.
        let filter: CopyFilter? = try CopyFilter(includes: included.contains(".") ? [] : included, excludes: excludes)
        var list = EntryList(walk: try TreeWalk(root: handle, filter: filter, resetsOwner: resetsOwner), times: times)
        if case .listed(let cacheDirectory) = digests {
            let patterns = [includes, excludes, followPaths]
            list.hasher = ContentHasher(root: handle, patterns: patterns, cacheDirectory: cacheDirectory)
        }
        var files: [Content] = []
        var isFinished = false
        var sent: Int64 = 0
        var (batch, batchBytes): ([Packet], Int) = ([], 0)
        func flush() async throws {
            guard !batch.isEmpty else { return }
            try await send(exchange(&batch, with: []))
            batchBytes = 0
            progress(sent)
        }
        func add(_ packet: Packet) async throws {
            batch.append(packet)
            batchBytes += Self.packetBytes + packet.data.count
            if packet.hasStat {
                batchBytes += packet.stat.xattrs.reduce(packet.stat.path.utf8.count + packet.stat.linkname.utf8.count) {
                    $0 + $1.key.utf8.count + $1.value.count
                }
            }
            if batchBytes >= Self.batchBytesMin { try await flush() }
        }
        while true {
            try Task.checkCancellation()
            if !list.isComplete {
                try await list.sendNext(requests, add)
                // Hashing the next files may take long.
                if list.hasher != nil { try await flush() }
            }
            while files.count < Self.concurrentFilesMax, !isFinished, let item = try requests.poll() {
                take(item, handle, &files, &isFinished)
            }
            if files.isEmpty, list.isComplete {
                try await flush()
                if isFinished { return try await send([.finish]) }
                take(try await requests.next(), handle, &files, &isFinished)
            }
            for index in files.indices.reversed() {
                let chunk = try files[index].file?.read(upTo: Self.chunkBytes) ?? []
                sent += Int64(chunk.count)
                try await add(.content(id: files[index].id, chunk))
                if chunk.isEmpty { files.remove(at: index) }
            }
        }
    }

    private func take(_ item: RequestQueue.Item, _ root: DirectoryHandle, _ files: inout [Content], _ end: inout Bool) {
        switch item {
        case .finished: end = true
        case .request(let id, let path):
            // Like fsutil, send a file that can no longer be opened as empty, since it is already listed.
            let file = try? root.openFile(path)
            if let file { posix_fadvise(file.descriptor.number, 0, 0, POSIX_FADV_WILLNEED) }
            files.append(Content(id: id, file: file?.descriptor.status?.isRegularFile == true ? file : nil))
        }
    }

    /// A file that is being sent; it is nil if it could not be opened.
    private struct Content {
        let id: UInt32
        let file: OpenFile?
    }

    /// The entries listed so far.
    private struct EntryList {
        var walk: TreeWalk
        let times: [String: Int64]
        var hasher: ContentHasher?
        var nextID: UInt32 = 0
        var isComplete = false

        mutating func sendNext(_ requests: RequestQueue, _ send: (Packet) async throws -> Void) async throws {
            let entries = try nextEntries()
            var digests = [Digest?](repeating: nil, count: entries.count)
            if let hasher {
                digests = try await BlockingThread.runPooled { [isComplete] in
                    defer { if isComplete { hasher.save() } }
                    return hasher.digests(of: entries)
                }
            }
            for (var entry, digest) in zip(entries, digests) {
                if !times.isEmpty {
                    let first = entry.path.prefix { $0 != "/" }
                    entry.modTime = times[String(first)] ?? times[""] ?? entry.modTime
                }
                if entry.mode & GoFileMode.typeBits == 0 { requests.announce(nextID, path: entry.path) }
                nextID += 1
                try await send(.entry(entry, digest: digest))
            }
            if isComplete { try await send(Packet()) }
        }

        private mutating func nextEntries() throws -> [Fsutil_Types_Stat] {
            var (entries, bytes) = ([Fsutil_Types_Stat](), Int64(0))
            while entries.count < (hasher == nil ? entriesPerRound : hashedEntriesMax), bytes < hashedBytesMax {
                guard let entry = try walk.next() else {
                    isComplete = true
                    break
                }
                entries.append(entry)
                bytes += min(entry.size, hashedBytesMax)
            }
            return entries
        }
    }
}

/// A FIFO queue of the files that the receiver requested and the sender has not started.
///
/// It holds at most one request per announced file, so the peer cannot grow it beyond the size of the list.
final class RequestQueue: Sendable {
    enum Item: Sendable {
        case request(id: UInt32, path: String)
        /// The receiver has everything.
        case finished
    }

    private struct State {
        var announced: [UInt32: String] = [:]
        var items: Deque<Item> = []
        var failure: (any Error)?
        var waiter: CheckedContinuation<Void, Never>?
    }

    private let state = Mutex(State())

    /// Allows one request for `id`.
    func announce(_ id: UInt32, path: String) {
        state.withLock { $0.announced[id] = path }
    }

    /// Queues a request; throws if the file was not announced or was already requested.
    func request(_ id: UInt32) throws(FileSyncError) {
        guard let path = state.withLock({ $0.announced.removeValue(forKey: id) }) else {
            throw .protocolViolation("invalid file id \(id)")
        }
        wake { $0.items.append(.request(id: id, path: path)) }
    }

    func finish() { wake { $0.items.append(.finished) } }

    func fail(_ error: any Error) { wake { $0.failure = $0.failure ?? error } }

    /// Changes the state, and resumes the caller of `next`.
    private func wake(after change: @Sendable (inout State) -> Void) {
        let waiter: CheckedContinuation<Void, Never>? = state.withLock { state in
            change(&state)
            return state.waiter.take()
        }
        waiter?.resume()
    }

    /// Returns the next item without waiting.
    func poll() throws -> Item? {
        try state.withLock { state in
            if let failure = state.failure { throw failure }
            return state.items.popFirst()
        }
    }

    /// Waits for the next item.
    ///
    /// Supports one caller at a time.
    func next() async throws -> Item {
        while true {
            if let item = try poll() { return item }
            try Task.checkCancellation()
            await withTaskCancellationHandler {
                await withCheckedContinuation { continuation in
                    let isReady = state.withLock { state in
                        if !state.items.isEmpty || state.failure != nil || Task.isCancelled { return true }
                        state.waiter = continuation
                        return false
                    }
                    if isReady { continuation.resume() }
                }
            } onCancel: {
                state.withLock { $0.waiter.take() }?.resume()
            }
        }
    }
}

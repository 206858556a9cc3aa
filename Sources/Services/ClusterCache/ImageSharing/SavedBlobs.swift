package import Cluster
internal import ClusterModel
package import ContentStore
internal import Files
internal import Foundation
internal import Gossip
package import Interfaces
package import Logging
package import OCI
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// Reads the blobs of saved images, and fetches those that this node lacks once for all readers.
package final class SavedBlobs: SavedBlobReader {
    /// The idle timeouts of the attempts at one node, which sends nothing while it queues the request.
    private static let idleTimeouts: [Duration] = [.seconds(5), .seconds(30), .seconds(30)]
    /// The size up to which a blob is fetched before it is read, so that readers do not notice a corrupt holder.
    private static let smallBytesMax: Int64 = 4 << 20
    /// The number of times that a blob is fetched if it has the wrong digest.
    private static let fetchesMax = 3
    private static let transfersMax = 256
    /// The time for which a stored blob is not verified again, so that many readers cost one pass.
    private static let verificationLifetime = Duration.seconds(300)
    private static let verificationsMax = 4_096
    private static let pieceBytes: Int64 = 256 << 10

    private struct Transfer {
        let progress: InFlightBlob
        let reader: BlobReader
        /// Settled when the blob is in the store, or the transfer has failed.
        let stored = Promise<Void>()
    }

    private struct Verification {
        /// The modification time of the file.
        let written: Int64
        let expires = ContinuousClock.now + SavedBlobs.verificationLifetime
        let isIntact = Promise<Bool>()
    }

    private let content: ContentStore
    private let disk: GarbageCollector
    private let dialer: any PeerDialer
    private let counters: RuntimeCounters
    private let reputation: PeerReputation
    private let jobs: TaskRegistry
    private let logger: Logger
    private let transfers = Mutex<[Digest: Transfer]>([:])
    private let verifications = Mutex<[Digest: Verification]>([:])

    package init(
        content: ContentStore, disk: GarbageCollector, dialer: any PeerDialer, counters: RuntimeCounters,
        reputation: PeerReputation,
        jobs: TaskRegistry, logger: Logger
    ) {
        self.content = content
        self.disk = disk
        self.dialer = dialer
        self.counters = counters
        self.reputation = reputation
        self.jobs = jobs
        self.logger = logger
    }

    package func document(_ blob: Descriptor, of image: SavedImage) async throws -> [UInt8] {
        let use = content.lease()
        defer { use.end() }
        if let bytes = try? content.read(blob.digest) { return bytes }
        try await fetch(blob, of: image)
        return try content.read(blob.digest)
    }

    package func write(
        _ blob: Descriptor, of image: SavedImage, range: Range<Int64>, to sink: any ByteSink
    ) async throws {
        let source = try await open(blob, of: image)
        var position = range.lowerBound
        while position < range.upperBound {
            let end = try await source.readableEnd(of: position..<range.upperBound)
            let bytes = try source.reader.file.bytes(
                at: position, count: Int(min(end - position, Self.pieceBytes)), name: "blob \(blob.digest)")
            guard !bytes.isEmpty else { throw ContentStoreError.notFound(blob.digest) }
            position += Int64(bytes.count)
            try await sink.write(bytes)
        }
    }

    package func fetch(_ blob: Descriptor, of image: SavedImage) async throws {
        var fetches = 0
        while !content.contains(blob.digest) {
            fetches += 1
            do { return try await transfer(blob, of: image).stored.value } catch let error as ContentStoreError {
                guard case .digestMismatch = error, fetches < Self.fetchesMax else { throw error }
            }
        }
    }

    /// Opens a blob as soon as it is verified in the store, or its first bytes have arrived from another node.
    ///
    /// - Throws: `SavedBlobError` if no node sends it.
    package func open(_ blob: Descriptor, of image: SavedImage) async throws -> OpenBlob {
        let use = content.lease()
        defer { use.end() }
        if try await !hasIntact(blob.digest) {
            guard blob.size <= Self.smallBytesMax else {
                let transfer = try transfer(blob, of: image)
                let arriving = OpenBlob(reader: transfer.reader, arrival: (transfer.progress, transfer.stored))
                _ = try await arriving.readableEnd(of: 0..<blob.size)
                return arriving
            }
            try await fetch(blob, of: image)
        }
        return OpenBlob(reader: try content.reader(of: blob.digest), arrival: nil)
    }

    // MARK: Verifying stored blobs

    /// Whether the store has an undamaged copy; a damaged one is deleted.
    private func hasIntact(_ digest: Digest) async throws -> Bool {
        guard content.contains(digest), let (verification, isNew) = verification(of: digest) else { return false }
        if isNew {
            jobs.start { [self] in
                let isIntact = (try? await content.hasIntact(digest)) == true
                if !isIntact { verifications.withLock { $0[digest] = nil } }
                verification.isIntact.fulfil(isIntact)
            }
        }
        return try await verification.isIntact.value
    }

    /// Returns the current verification of a stored blob; the caller must settle a new one.
    private func verification(of digest: Digest) -> (Verification, isNew: Bool)? {
        guard let written = content.facts(of: digest)?.written else { return nil }
        return verifications.withLock { all in
            if let known = all[digest], known.written == written, known.expires > .now { return (known, false) }
            if all.count >= Self.verificationsMax { all = [:] }
            let fresh = Verification(written: written)
            all[digest] = fresh
            return (fresh, true)
        }
    }

    // MARK: Fetching

    /// Returns the running transfer of a blob, or starts one, which outlives its readers.
    private func transfer(_ blob: Descriptor, of image: SavedImage) throws -> Transfer {
        try transfers.withLock { transfers in
            if let running = transfers[blob.digest] { return running }
            guard transfers.count < Self.transfersMax else { throw SavedBlobError.busy(blob.digest) }
            // Readers of other scopes may join, so the first one's limits must not apply. The quota bounds the copies.
            let writer = try DiskWrite.$account.withValue(disk.account(of: image.scope, isLimited: false)) {
                try content.ingest(blob.digest)
            }
            let fresh = Transfer(
                progress: InFlightBlob(writer: writer, blob: blob), reader: try writer.reader(as: blob.digest))
            transfers[blob.digest] = fresh
            jobs.start { await self.run(fresh, blob, holders: image.holders) }
            return fresh
        }
    }

    private func run(_ transfer: Transfer, _ blob: Descriptor, holders: [PeerID]) async {
        let writer = transfer.progress.writer
        var outcome = Result<Void, any Error>.success(())
        do {
            let senders = try await receive(blob, into: transfer.progress, holders: holders)
            // Readers need not wait for the sync.
            if writer.digest == blob.digest { transfer.progress.end(true) } else { await report(blob, to: senders) }
            _ = try await BlockingThread.runPooled { try writer.commit(expected: blob.digest) }
            verification(of: blob.digest)?.0.isIntact.fulfil(true)
        } catch {
            logger.info(
                "cannot fetch a blob of a saved image", metadata: ["blob": "\(blob.digest)", "error": "\(error)"])
            writer.abort()
            outcome = .failure(error)
        }
        transfers.withLock { $0[blob.digest] = nil }
        transfer.stored.settle(outcome)
        transfer.progress.end(writer.digest == blob.digest)
    }

    /// Makes the senders of wrong bytes verify their copies, so that the next fetch does not find the corrupt one.
    private func report(_ blob: Descriptor, to senders: Set<PeerID>) async {
        for peer in senders {
            if senders.count == 1 { reputation.distrust(peer) }
            await PeerClient(dialer: dialer).reportCorruption(of: blob.digest, to: peer, logger: logger)
        }
    }

    /// Receives all bytes, from the holders or else from any node with a copy, and returns their senders.
    private func receive(_ blob: Descriptor, into transfer: InFlightBlob, holders: [PeerID]) async throws -> Set<PeerID>
    {
        let live = dialer.livePeers.map(\.id).shuffled()
        let ordered = reputation.sorted(live.filter(holders.contains) + live.filter { !holders.contains($0) })
        var attempts = ordered.map { (peer: $0, timeouts: Self.idleTimeouts[...]) }[...]
        var senders: Set<PeerID> = []
        var failure = SavedBlobError.lost(blob.digest)
        while var attempt = attempts.popFirst() {
            guard dialer.isLive(attempt.peer), let timeout = attempt.timeouts.popFirst() else { continue }
            let offset = transfer.written
            do {
                defer { if transfer.written > offset { senders.insert(attempt.peer) } }
                try await receive(blob, from: attempt.peer, into: transfer, idleTimeout: timeout)
            } catch let error as ContentStoreError {
                throw error
            } catch ShareError.refused {
                continue
            } catch {
                try Task.checkCancellation()
                if case ShareError.stalled = error { failure = .busy(blob.digest) }
                attempts.append(attempt)
                continue
            }
            if transfer.written == blob.size { return senders }
        }
        throw failure
    }

    private func receive(
        _ blob: Descriptor, from peer: PeerID, into transfer: InFlightBlob, idleTimeout: Duration
    ) async throws {
        try await dialer.withStream(.image, to: peer) { stream in
            var fetch = Peerbuild_Peer_V1_ImageMessage.Fetch()
            (fetch.blob, fetch.offset) = (Peerbuild_Peer_V1_Blob(blob), UInt64(transfer.written))
            try await stream.send(ShareMessage.fetch(fetch).proto)
            while true {
                let next = try await withTimeout(idleTimeout, orThrow: ShareError.stalled) {
                    try await stream.receive()
                }
                switch try ShareMessage(decoding: next) {
                case .data(let bytes):
                    try transfer.write([UInt8](bytes))
                    counters.add(pulled: Int64(bytes.count), from: peer)
                case .waiting: continue
                case .end: return
                case .refused(let reason): throw ShareError.refused(reason)
                default: throw ShareError.malformed("an unexpected message")
                }
            }
        }
    }
}

/// The file of a blob that is stored or still arriving; it stays readable if the blob is deleted.
package struct OpenBlob: Sendable {
    package let reader: BlobReader
    fileprivate let arrival: (progress: InFlightBlob, stored: Promise<Void>)?

    /// Whether all bytes were there when it was opened.
    package var isComplete: Bool { arrival == nil }

    /// Waits until the first byte of a range can be read, and returns the end of its readable part.
    ///
    /// The range's last byte is withheld until the whole blob has matched its digest.
    package func readableEnd(of range: Range<Int64>) async throws -> Int64 {
        guard let (progress, stored) = arrival else { return range.upperBound }
        while true {
            let outcome = await progress.progress(beyond: range.count > 1 ? range.lowerBound : .max)
            try Task.checkCancellation()
            if outcome == false { try await stored.value }
            if outcome == true { return range.upperBound }
            let end = min(progress.written, range.upperBound - 1)
            if end > range.lowerBound { return end }
        }
    }
}

/// A blob of a saved image cannot be fetched.
package enum SavedBlobError: Error, Hashable, CustomStringConvertible {
    case lost(Digest)
    case busy(Digest)

    package var description: String {
        switch self {
        case .lost(let blob): "no live node has \(blob); start a node that holds the image, or save it again"
        case .busy(let blob): "\(blob) cannot be fetched now, because too many transfers are running; try again"
        }
    }
}

package import Cluster
internal import ClusterModel
package import ContentStore
internal import Files
package import Interfaces
internal import Logging
package import OCI
internal import Synchronization
internal import Tasks

/// Reads the blobs of saved images, and fetches those that this node lacks once for all readers.
package final class SavedBlobs: SavedBlobReader {
    /// The size up to which a blob is fetched before it is read, so that readers do not notice a corrupt holder.
    private static let smallBytesMax: Int64 = 4 << 20
    /// The time for which a stored blob is not verified again, so that many readers cost one pass.
    private static let verificationLifetime = Duration.seconds(300)
    private static let verificationsMax = 4_096
    private static let pieceBytes: Int64 = 256 << 10

    /// A stored copy of a blob.
    private struct Copy: Hashable {
        let digest: Digest
        /// The modification time of the file.
        let written: Int64
    }

    private let fetcher: BlobFetcher
    private let disk: GarbageCollector
    private let jobs: TaskRegistry
    private let verifications: SingleFlight<Copy, Bool>
    /// The time until which each copy counts as intact.
    private let verified = Mutex(BoundedCache<Copy, ContinuousClock.Instant>(capacity: verificationsMax))

    private var content: ContentStore { fetcher.content }

    package init(fetcher: BlobFetcher, disk: GarbageCollector, jobs: TaskRegistry) {
        self.fetcher = fetcher
        self.disk = disk
        self.jobs = jobs
        verifications = SingleFlight(jobs: jobs)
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
        if !content.contains(blob.digest) { try await download(blob, of: image).stored.value }
    }

    /// Opens a blob as soon as it is verified in the store, or its first bytes have arrived from another node.
    ///
    /// - Throws: `BlobFetchError` if no node sends it.
    package func open(_ blob: Descriptor, of image: SavedImage) async throws -> OpenBlob {
        let use = content.lease()
        defer { use.end() }
        if try await !hasIntact(blob.digest) {
            guard blob.size <= Self.smallBytesMax else {
                let (file, stored) = try download(blob, of: image)
                let arriving = OpenBlob(reader: file.reader, arrival: (file, stored))
                _ = try await arriving.readableEnd(of: 0..<blob.size)
                return arriving
            }
            try await fetch(blob, of: image)
        }
        return OpenBlob(reader: try content.reader(of: blob.digest), arrival: nil)
    }

    /// Joins the download of a blob, or starts one, which outlives its readers.
    private func download(
        _ blob: Descriptor, of image: SavedImage
    ) throws -> (file: GrowingBlob, stored: Promise<Void>) {
        // Readers of other scopes may join, so the first one's limits must not apply. The quota bounds the copies.
        let (download, isNew) = try fetcher.begin(
            blob, BlobDownload.Origin(source: .savedImage), isLimited: true,
            chargedTo: disk.account(of: image.scope, isLimited: false))
        let file = download.file
        if isNew {
            // It belongs to no step.
            TransferStats.$current.withValue(nil) { jobs.start { await self.run(download, holders: image.holders) } }
        }
        return (file, download.stored)
    }

    private func run(_ download: BlobDownload, holders: [PeerID]) async {
        let digest = download.blob.digest
        do {
            try await fetcher.run(download, from: .peers(holders: holders)) {
                if let copy = copy(of: digest) { markVerified(copy) }
            }
        } catch {
            fetcher.logger.info(
                "cannot fetch a blob of a saved image", metadata: ["blob": "\(digest)", "error": "\(error)"])
        }
    }

    // MARK: Verifying stored blobs

    /// Whether the store has an undamaged copy; a damaged one is deleted.
    private func hasIntact(_ digest: Digest) async throws -> Bool {
        guard content.contains(digest), let copy = copy(of: digest) else { return false }
        if let expiry = verified.withLock({ $0[copy] }), expiry > .now { return true }
        return try await verifications.run(copy) { [self] in
            let isIntact = (try? await content.hasIntact(digest)) == true
            if isIntact { markVerified(copy) }
            return isIntact
        }
    }

    private func copy(of digest: Digest) -> Copy? {
        content.facts(of: digest).map { Copy(digest: digest, written: $0.written) }
    }

    private func markVerified(_ copy: Copy) {
        verified.withLock { $0[copy] = .now + Self.verificationLifetime }
    }
}

/// The file of a blob that is stored or still arriving; it stays readable if the blob is deleted.
package struct OpenBlob: Sendable {
    package let reader: BlobReader
    fileprivate let arrival: (file: GrowingBlob, stored: Promise<Void>)?

    /// Whether all bytes were there when it was opened.
    package var isComplete: Bool { arrival == nil }

    /// Waits until the first byte of a range can be read, and returns the end of its readable part.
    ///
    /// The range's last byte is withheld until the whole blob has matched its digest.
    package func readableEnd(of range: Range<Int64>) async throws -> Int64 {
        guard let (file, stored) = arrival else { return range.upperBound }
        do { return try await file.readableEnd(of: range) } catch {
            // A download that has failed knows the cause; one that restarts does not.
            try stored.outcome?.get()
            throw error
        }
    }
}

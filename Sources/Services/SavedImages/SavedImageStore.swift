internal import Cluster
internal import ClusterModel
internal import ContentStore
internal import Foundation
internal import ImageCatalog
internal import Interfaces
internal import Logging
internal import OCI
internal import Sodium
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// Keeps a node's `SavedImageTable` on disk, and pins the blobs of the images that the node holds.
///
/// Each entry is one file: the SHA-256 of its message, then the message.
final class SavedImageStore: Sendable {
    /// The time for which a new copy is pinned before an entry must name this node as its holder.
    private static let reservationTTL = Duration.seconds(1_800)

    private struct State {
        var table = SavedImageTable()
        /// The entries whose files are out of date.
        var unwritten: Set<SavedImageEntry.Key> = []
        var reservations: [SavedImageEntry.Key: (blobs: [Digest], until: ContinuousClock.Instant)] = [:]
    }

    private let state: Mutex<State>
    /// Orders the writes.
    private let writing = Mutex(())
    private let directory: String
    private let selfID: PeerID
    private let blobs: ContentStore

    /// Reads the entries; damaged ones are deleted, and come back from other nodes.
    init(directory: String, selfID: PeerID, blobs: ContentStore, logger: Logger) throws {
        (self.directory, self.selfID, self.blobs) = (directory, selfID, blobs)
        let files = FileManager.default
        var read = State()
        for name in files.fileExists(atPath: directory) ? try files.contentsOfDirectory(atPath: directory) : [] {
            let path = directory + "/" + name
            let bytes = Array(files.contents(atPath: path) ?? Data())
            let body = Array(bytes.dropFirst(Digest.byteCount))
            if bytes.starts(with: Digest.of(body).bytes),
                let entry = try? PeerMessage.savedImageEntry(.init(serializedBytes: body)), entry.key.digest.hex == name
            {
                read.table.merge([entry])
            } else {
                logger.warning("deleting a damaged entry of a saved image", metadata: ["path": "\(path)"])
                try? files.removeItem(atPath: path)
            }
        }
        state = Mutex(read)
        state.withLock { pin($0) }
    }

    var table: SavedImageTable { state.withLock { $0.table } }

    /// Merges the entries that `change` derives from the current table, and returns them.
    ///
    /// They are durable after `flush`.
    @discardableResult
    func update(_ change: (SavedImageTable) throws -> [SavedImageEntry]) rethrows -> [SavedImageEntry] {
        try state.withLock { state in
            let entries = try change(state.table)
            let merged = state.table.merge(entries)
            for entry in merged {
                state.unwritten.insert(entry.key)
                if entry.image.holders.contains(selfID) { state.reservations[entry.key] = nil }
            }
            if !merged.isEmpty { pin(state) }
            return entries
        }
    }

    /// Pins the blobs of an image of which this node is about to become a holder.
    func reserve(_ image: SavedImage) {
        state.withLock { state in
            let key = SavedImageEntry.Key(image)
            if let known = state.table[key], known.image == image, image.holders.contains(selfID) { return }
            state.reservations[key] = (image.blobs.map(\.digest), .now + Self.reservationTTL)
            pin(state)
        }
    }

    /// Deletes the expired entries and reservations, and unpins their blobs.
    func purge() {
        state.withLock { state in
            guard state.table.count > 0 || !state.reservations.isEmpty else { return }
            let purged = state.table.purge(at: UnixTime.seconds)
            state.unwritten.formUnion(purged.map(\.key))
            state.reservations = state.reservations.filter { $0.value.until > .now }
            pin(state)
        }
    }

    /// Writes all changes; the next call repeats those that fail.
    func flush() async throws {
        guard state.withLock({ !$0.unwritten.isEmpty }) else { return }
        try await BlockingThread.runPooled { [self] in
            try writing.withLock { _ in
                try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
                for key in state.withLock({ $0.unwritten }) {
                    let entry = state.withLock { $0.table[key] }
                    try write(entry, to: directory + "/" + key.digest.hex)
                    state.withLock { if $0.table[key] == entry { $0.unwritten.remove(key) } }
                }
            }
        }
    }

    private func write(_ entry: SavedImageEntry?, to path: String) throws {
        guard let entry else {
            // A file that remains is purged again after the next start.
            try? FileManager.default.removeItem(atPath: path)
            return
        }
        let body: [UInt8] = try PeerMessage.savedImage(entry).serializedBytes()
        try SecretFile.write(Digest.of(body).bytes + body, to: path)
    }

    private func pin(_ state: State) {
        let held = state.table.blobs(heldBy: selfID, at: UnixTime.seconds)
        blobs.setPinned(held.union(state.reservations.values.lazy.flatMap(\.blobs)))
    }
}

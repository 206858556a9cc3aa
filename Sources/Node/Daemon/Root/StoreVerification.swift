internal import CacheRecords
internal import ContentStore
internal import Foundation
package import OCI
internal import Snapshots
internal import Synchronization

/// Verifies the layers and blobs of a node, even while it is running.
package final class StoreVerification: Sendable {
    /// Nil if a node is running.
    ///
    /// The stores are then opened read-only.
    private let lock: RootLock?
    private let store: Mutex<SnapshotStore>
    private let content: ContentStore
    private let root: String

    /// - Throws: `StoreVerificationError` if `quarantining` is set while a node is running on `root`, or `NodeError`,
    ///   `SnapshotError` or `ContentStoreError` if the store cannot be read.
    package init(root: String, quarantining: Bool) throws {
        self.root = root
        guard FileManager.default.fileExists(atPath: root + "/snapshots") else {
            throw StoreVerificationError(description: "\(root) has no store; pass the --root directory of a node")
        }
        try RootOwnership(root: root).check()
        try StoredFormats(root: root).check()
        do {
            lock = try RootLock(root: root)
        } catch NodeError.rootInUse {
            guard !quarantining else {
                throw StoreVerificationError(
                    description: "a node is running on \(root); stop it before --repair. "
                        + "Without --repair, verification also works while it runs")
            }
            lock = nil
            store = Mutex(try SnapshotStore(reading: root + "/snapshots"))
            content = ContentStore(reading: root + "/content")
            return
        }
        store = Mutex(try SnapshotStore(root: root + "/snapshots"))
        content = try ContentStore(root: root + "/content")
    }

    /// The longest wait for a running node to finish moving the files of a layer.
    private static let moveTimeout = Duration.seconds(60)

    /// Compares a layer with its manifest; a running node moves files, so damage counts only if none have moved.
    private func damages(of layer: Digest) throws -> [LayerDamage] {
        let deadline = ContinuousClock.now + Self.moveTimeout
        while true {
            let damages = try inspector.verify(layer)
            guard lock == nil, !damages.isEmpty, .now < deadline else { return damages }
            let (earlier, current) = (snapshots, try SnapshotStore(reading: root + "/snapshots"))
            store.withLock { $0 = current }
            if current.hasSameDirectories(as: earlier) { return damages }
        }
    }

    private var snapshots: SnapshotStore { store.withLock(\.self) }
    private var inspector: LayerInspector { LayerInspector(of: snapshots) }

    /// Returns all layers, in digest order.
    package func layers() throws -> [Digest] { try snapshots.list() }

    /// Rehashes a layer, and returns one line for each corrupt path.
    package func verify(_ layer: Digest) throws -> [String] {
        let damages: [LayerDamage]
        do { damages = try self.damages(of: layer) } catch {
            // The node has evicted the layer meanwhile.
            guard snapshots.contains(layer) else { return [] }
            throw error
        }
        return snapshots.contains(layer) ? damages.map(\.description) : []
    }

    /// Takes a corrupt layer out of use, with all that share its corrupt files; `verify` no longer reports those.
    ///
    /// When the node needs the layer, it fetches only the corrupt parts from a peer.
    package func quarantine(_ layer: Digest) throws {
        guard snapshots.contains(layer) else { return }
        // The node revokes the results that were built on the layer at its next start.
        let log = try VerificationLog(in: RecordStore(path: root + "/records.sqlite"))
        try inspector.quarantineNow(layer) { try log.scheduleRevocations(for: $0) }
    }

    /// Returns all blobs in digest order: compressed layers, manifests, image configs and downloads.
    package func blobs() throws -> [Digest] { try content.list() }

    /// Rehashes a blob, and returns the size of its file and a description of any corruption.
    ///
    /// Returns nil if the node has evicted it meanwhile.
    ///
    /// With `quarantining`, a corrupt blob is deleted. When the node needs it, it fetches it from a peer or its
    /// registry.
    package func verify(blob: Digest, quarantining: Bool) throws -> (bytes: Int64, damage: String?)? {
        let reader: BlobReader
        do throws(ContentStoreError) { reader = try content.reader(of: blob) } catch {
            if case .notFound = error { return nil }
            throw error
        }
        let damage = try reader.damage()
        if quarantining, damage != nil { try content.delete(reader) }
        return (reader.size, damage?.description)
    }
}

/// The reason why a store cannot be verified or repaired.
package struct StoreVerificationError: Error, CustomStringConvertible {
    package let description: String
}

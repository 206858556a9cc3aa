internal import Files
internal import Glibc
package import OCI
internal import Synchronization
internal import Tasks
package import Transfer

/// The unfinished pulls of a store: their data on disk, and a lock per layer.
///
/// Each pull has a directory in `pulls` that survives restarts, so that an interrupted pull can resume. Concurrent
/// pulls of one layer wait for the first.
package final class PartialPulls: Sendable {
    /// A pull of fewer bytes neither waits for another one, nor is waited for.
    private static let sharedBytesMin: Int64 = 16 << 20

    /// Held while a layer's directory is written.
    let locks = KeyedLock<Digest>()
    private let root: String
    private let removals = Atomic(0)
    /// The large pulls that have begun, and so wait for no other.
    private let running = Mutex<[Digest: LayerManifest]>([:])

    /// Creates the registry for the store at `root`.
    init(root: String) { self.root = root }

    /// Returns the directory of a layer's pull, which need not exist yet.
    func path(of layer: Digest) -> String { root + "/pulls/" + layer.hex }

    /// Runs a pull once no other one of the layer is running; after a disk error, its data is removed.
    package func withLock(_ layer: Digest, _ pull: () async throws -> Void) async throws {
        let lock = locks.request(layer)
        defer { lock.release() }
        try await lock.wait()
        do { try await pull() } catch let error as SnapshotError {
            // The disk may be full.
            FileTree.remove(path(of: layer))
            throw error
        }
    }

    /// Reads the manifest that an interrupted pull has left, if any.
    package func manifest(of layer: Digest) -> LayerManifest? {
        try? LayerDirectory(path: path(of: layer) + "/layer").manifest(of: layer)
    }

    /// Registers a pull until `end`, unless most of a running one consists of its files; returns that one's layer.
    ///
    /// A build context and its copy are such a pair. The later pull finds the files in the store if it waits.
    package func begin(_ manifest: LayerManifest) -> Digest? {
        guard manifest.contentBytes >= Self.sharedBytesMin else { return nil }
        return running.withLock { running in
            let own = running.isEmpty ? [] : Set(manifest.entries.map(\.kind))
            for other in running.values {
                var shared: Int64 = 0
                for entry in other.entries {
                    if case .file(let size, _) = entry.kind, own.contains(entry.kind) { shared += size }
                }
                if shared > other.contentBytes / 2 { return other.id }
            }
            running[manifest.id] = manifest
            return nil
        }
    }

    package func end(_ layer: Digest) { running.withLock { $0[layer] = nil } }

    /// Lists the partly pulled layers, their directories, and whether a pull is running.
    package func list() throws -> [(layer: Digest, path: String, isInUse: Bool)] {
        try listDirectory(root + "/pulls").compactMap { name in
            guard let layer = Digest(hex: name) else { return nil }
            return (layer, path(of: layer), locks.isLocked(layer))
        }
    }

    /// Removes a partly pulled layer unless a pull is running; returns whether it was removed.
    package func remove(_ layer: Digest) -> Bool {
        // Rename under the lock, so that no pull starts on a half-deleted directory.
        guard let lock = locks.tryLock(layer) else { return false }
        let trash = root + "/trash/pull-\(removals.add(1, ordering: .relaxed).newValue)"
        let isMoved = rename(path(of: layer), trash) == 0 || errno == ENOENT
        lock.release()
        return isMoved && FileTree.remove(trash) == nil
    }
}

internal import Files
internal import Glibc
package import OCI
internal import Synchronization
internal import Transfer

/// The way in which overlayfs gets the content of a layer's files.
package enum LayerMount: String, Sendable, CaseIterable {
    /// Files that have only metadata redirect to the store.
    case metacopy
    /// Files are copied from the store, as reflinks if the file system has them.
    case copy
}

/// The values of `--layer-mount`.
package enum LayerMountMode: String, Sendable, CaseIterable {
    /// Metacopy where `CopyUpMonitor` works, and otherwise copies.
    case automatic = "auto"
    /// Metacopy wherever it can be mounted; a copy-up can change a file's modification time.
    case metacopy
    case copy
}

/// The cache of layers as directories that overlayfs can mount, which are made from manifests when they are needed.
///
/// They are never synced. They are in `lower/<boot id>-<device>-<inode>`, so neither a reboot nor a copy of the root
/// directory, which may lack their attributes, uses them again. Each is named `<layer>-<mount>-<cost>`.
final class LowerDirectories: Sendable {
    /// What an entry counts as, because ext4 has one inode for this many bytes.
    private static let entryCost: Int64 = 16 << 10
    /// Unused directories are evicted while all together cost more than the size of the disk divided by this.
    private static let diskDivisor: Int64 = 4
    private static let idleMax = Duration.seconds(3_600)

    private struct Key: Hashable {
        let layer: Digest
        let mount: LayerMount
    }

    private struct Directory {
        let cost: Int64
        var lastUsed = ContinuousClock.now
    }

    private final class Lock: Sendable {
        let mutex = Mutex(())
    }

    private let root: String
    private let generation: String
    private let directories = Mutex<[Key: Directory]>([:])
    /// Held while a directory is made.
    private let locks = Mutex<[Key: Lock]>([:])

    var path: String { root + "/lower/" + generation }

    /// Finds the directories of the snapshot store at `root`.
    init(root: String) {
        self.root = root
        let status = stat.of(root)
        let boot = LayerDirectory.bootID().map { Digest.of($0).hex.prefix(32) } ?? "\(UInt64.random(in: 0 ... .max))"
        generation = "\(boot)-\(status?.st_dev ?? 0)-\(status?.st_ino ?? 0)"
        for parts in ((try? listDirectory(path)) ?? []).map({ $0.split(separator: "-") }) where parts.count == 3 {
            guard let layer = Digest(hex: parts[0]), let mount = LayerMount(rawValue: String(parts[1])),
                let cost = Int64(parts[2])
            else { continue }
            directories.withLock { $0[Key(layer: layer, mount: mount)] = Directory(cost: cost) }
        }
    }

    private func relativePath(of key: Key, cost: Int64) -> String {
        "lower/\(generation)/\(key.layer.hex)-\(key.mount.rawValue)-\(cost)"
    }

    /// Returns the directories that a layer has now.
    func existing(of layer: Digest) -> [(mount: LayerMount, path: String)] {
        LayerMount.allCases.compactMap { mount in
            let key = Key(layer: layer, mount: mount)
            return directories.withLock { $0[key] }.map { (mount, root + "/" + relativePath(of: key, cost: $0.cost)) }
        }
    }

    /// Returns the directory of a pinned layer relative to the store's root, and makes it if necessary.
    ///
    /// A metacopy directory needs only the manifest, so its layer need not have arrived.
    func directory(of manifest: LayerManifest, for mount: LayerMount, in store: SnapshotStore) throws -> String {
        let key = Key(layer: manifest.id, mount: mount)
        let cost = Int64(manifest.entries.count + 1) * Self.entryCost + (mount == .copy ? manifest.contentBytes : 0)
        let relative = relativePath(of: key, cost: cost)
        let lock = locks.withLock { locks in
            let lock = locks[key] ?? Lock()
            locks[key] = lock
            return lock
        }
        defer { locks.withLock { if $0[key] === lock { $0[key] = nil } } }
        try lock.mutex.withLock { _ in
            guard access(root + "/" + relative, F_OK) != 0 else {
                return directories.withLock { $0[key] = Directory(cost: cost) }
            }
            evict(from: store, makingRoomFor: cost) { store.backgroundRemover.remove($0) }
            let (staging, quarantined) = (store.stagingPath(), store.quarantineCount)
            defer { FileTree.remove(staging) }
            for directory in [path, staging] { try makeDirectory(directory) }
            try LayerMaterializer(manifest: manifest, layer: manifest.id, store: store, mount: mount).make(in: staging)
            guard rename(staging, root + "/" + relative) == 0 || errno == ENOTEMPTY || errno == EEXIST else {
                throw SnapshotError.last("rename", staging)
            }
            directories.withLock { $0[key] = Directory(cost: cost) }
            guard
                store.hasQuarantined(anyOf: [key.layer], since: quarantined)
                    || mount == .copy && !store.contains(key.layer)
            else { return }
            for trash in detach(key.layer, from: store) { FileTree.remove(trash) }
            throw SnapshotError.corruptLayer(key.layer, "it was quarantined while it was mounted")
        }
        return relative
    }

    /// Moves a layer's directories to the trash, and returns their paths for the caller to delete.
    func detach(_ layer: Digest, from store: SnapshotStore) -> [String] {
        existing(of: layer).map { mount, path in
            directories.withLock { $0[Key(layer: layer, mount: mount)] = nil }
            let trash = root + "/trash/\(store.nextNumber())"
            // No later mount may find it half deleted.
            if rename(path, trash) != 0 { FileTree.remove(path) }
            return trash
        }
    }

    /// Evicts the unused directories that have expired or have no layer, and the oldest while the cache is too large.
    fileprivate func evict(from store: SnapshotStore, makingRoomFor cost: Int64, delete: (String) -> Void) {
        let (all, expired) = (directories.withLock(\.self), ContinuousClock.now - Self.idleMax)
        let limit = FileSystem.space(at: root).flatMap { $0.total > 0 ? $0.total / Self.diskDivisor : nil } ?? 1 << 40
        var excess = all.values.reduce(min(cost, limit) - limit) { $0 + min($1.cost, limit) }
        guard excess > 0 || cost == 0 else { return }
        for (key, directory) in all.sorted(by: { $0.value.lastUsed < $1.value.lastUsed })
        where excess > 0 || directory.lastUsed < expired || !store.contains(key.layer) {
            guard let trash = store.unlessPinned(key.layer, { detach(key.layer, from: store) }) else { continue }
            excess -= min(directory.cost, limit)
            trash.forEach(delete)
        }
    }

    fileprivate func removeEarlierGenerations() {
        for name in (try? listDirectory(root + "/lower")) ?? [] where name != generation {
            FileTree.remove(root + "/lower/" + name)
        }
    }
}

extension SnapshotStore {
    /// Deletes what is not worth its space: the files of removed layers, and lower directories that nothing mounts.
    package func trim() throws {
        lowerDirectories.removeEarlierGenerations()
        lowerDirectories.evict(from: self, makingRoomFor: 0) { FileTree.remove($0) }
        try collectFiles()
    }

    /// Returns where the content of a layer's file is stored; nil unless that is a regular file with content.
    ///
    /// Other layers may name the same file, and nothing may write to it.
    package func storedPath(of path: String, in layer: Digest) throws -> String? {
        try manifest(of: layer).entry(at: Array(path.utf8)).flatMap { files.key(of: $0.kind) }.map(files.path)
    }
}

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
    /// Metacopy if a test mount succeeds, and otherwise copies.
    case automatic = "auto"
    case copy
}

/// The cache of layers as directories that overlayfs can mount, which are made from manifests when they are needed.
///
/// Mounts of the same layers share a `LowerStack`. A mount of other layers rearranges unused stacks, and makes only the
/// directories that they lack.
///
/// Stacks are never synced. They are in `lower/<boot id>-<device>-<inode>`, so neither a reboot nor a copy of the root
/// directory, which may lack their attributes, uses them again. A stack is changed only in `staging`, and then gets a
/// new name.
final class LowerDirectories: Sendable {
    /// What an entry counts as, because ext4 has one inode for this many bytes.
    private static let entryCost: Int64 = 16 << 10
    /// Unused directories are evicted while all together cost more than the size of the disk divided by this.
    private static let diskDivisor: Int64 = 4
    private static let idleMax = Duration.seconds(3_600)

    private struct Entry {
        let stack: LowerStack
        var users = 0
        /// The overlays that may still show the stack; nil for one that could not be watched.
        var overlays: [MountWatch?] = []
        var lastUsed = ContinuousClock.now

        /// A step can pass a descriptor of its overlay to another step, which must not see another build's files in it.
        var isChangeable: Bool { users == 0 && overlays.allSatisfy { $0?.hasEnded == true } }
    }

    private struct Table {
        /// By their paths.
        var entries: [String: Entry] = [:]
        /// The layers of the stacks that are being rearranged, with the lock that is held meanwhile.
        var taken: [(layers: [Digest], lock: Lock)] = []
        private var paths: [Digest: Set<String>] = [:]

        mutating func insert(_ entry: Entry) {
            entries[entry.stack.path] = entry
            for layer in entry.stack.layers { paths[layer.id, default: []].insert(entry.stack.path) }
        }

        mutating func remove(_ path: String) -> LowerStack? {
            let stack = entries.removeValue(forKey: path)?.stack
            for layer in stack?.layers ?? [] {
                paths[layer.id]?.remove(path)
                if paths[layer.id]?.isEmpty == true { paths[layer.id] = nil }
            }
            return stack
        }

        func entries(with layer: Digest) -> [Entry] { paths[layer, default: []].compactMap { entries[$0] } }
    }

    private struct Key: Hashable {
        let layers: [Digest]
        let mount: LayerMount
    }

    private final class Lock: Sendable {
        let mutex = Mutex(())
    }

    private let root: String
    private let generation: String
    private let table = Mutex(Table())
    /// Held while a stack is made.
    private let locks = Mutex<[Key: Lock]>([:])
    /// What an earlier process has left, and is no stack.
    private let unreadable = Mutex<[String]>([])

    var path: String { root + "/lower/" + generation }

    /// Finds the directories of the snapshot store at `root`.
    init(root: String) {
        self.root = root
        let status = stat.of(root)
        let boot = LayerDirectory.bootID().map { Digest.of($0).hex.prefix(32) } ?? "\(UInt64.random(in: 0 ... .max))"
        generation = "\(boot)-\(status?.st_dev ?? 0)-\(status?.st_ino ?? 0)"
        let names = (try? listDirectory(path)) ?? []
        try? ParallelWork.forEach(names.count, inBatchesOf: 64) { [self] batch throws(SnapshotError) in
            for name in names[batch] { adopt(name) }
        }
    }

    private func adopt(_ name: String) {
        guard let mount = LayerMount(rawValue: String(name.prefix { $0 != "-" })),
            let stack = LowerStack(reading: path + "/" + name, for: mount)
        else { return unreadable.withLock { $0.append(path + "/" + name) } }
        table.withLock { $0.insert(Entry(stack: stack)) }
    }

    /// Returns the stacks that have a layer now, with its level in each.
    ///
    /// With `waits`, it first waits for those that are being rearranged.
    func existing(of layer: Digest, waits: Bool = false) -> [(stack: LowerStack, level: Int)] {
        if waits {
            for taken in table.withLock(\.taken) where taken.layers.contains(layer) {
                taken.lock.mutex.withLock { _ in }
            }
        }
        return table.withLock { $0.entries(with: layer) }.compactMap { entry in
            entry.stack.layers.firstIndex { $0.id == layer }.map { (entry.stack, $0) }
        }
    }

    /// Returns the disk usage of a layer's directories.
    func diskBytes(of layer: Digest) -> Int64 {
        existing(of: layer).map { stack, level in
            stack.mount == .copy ? TreeDiskUsage.cachedBytes(stack.path) : stack.layers[level].metadataBytes
        }.reduce(0, +)
    }

    // MARK: Use

    /// Returns a stack of pinned layers, which are given lowest first; it stays unchanged until `release`.
    ///
    /// Metacopy directories need only the manifests, so their layers need not have arrived.
    func acquire(_ manifests: [LayerManifest], for mount: LayerMount, in store: SnapshotStore) throws -> LowerStack {
        let key = Key(layers: manifests.map(\.id), mount: mount)
        let lock = locks.withLock { locks in
            let lock = locks[key] ?? Lock()
            locks[key] = lock
            return lock
        }
        defer { locks.withLock { if $0[key] === lock { $0[key] = nil } } }
        return try lock.mutex.withLock { _ in
            if let stack = share(key) { return stack }
            let quarantined = store.quarantineCount
            func isLost(_ layer: Digest) -> Bool {
                store.hasQuarantined(anyOf: [layer], since: quarantined) || mount == .copy && !store.contains(layer)
            }
            defer {
                // A quarantine does not find the stacks in `staging`.
                let taken = table.withLock { table in
                    defer { table.taken.removeAll { $0.lock === lock } }
                    return table.taken.filter { $0.lock === lock }.flatMap(\.layers)
                }
                for layer in key.layers + taken where isLost(layer) {
                    for trash in detach(layer, from: store) { FileTree.remove(trash) }
                }
            }
            let stack: LowerStack
            do {
                stack = try assemble(manifests, for: mount, in: store) {
                    mount == .metacopy ? take(beginningWith: $0, under: lock) : nil
                }
            } catch SnapshotError.system where mount == .metacopy {
                // Another program may have damaged a stack, which is deleted now.
                stack = try assemble(manifests, for: mount, in: store) { _ in nil }
            }
            if let layer = key.layers.first(where: isLost) {
                release([stack])
                throw SnapshotError.corruptLayer(layer, "it was quarantined while it was mounted")
            }
            return stack
        }
    }

    /// Keeps an acquired stack unchanged for as long as any process can reach the overlay at `mountPoint`.
    func watch(_ mountPoint: String, of stack: LowerStack) {
        let watch = try? MountWatch(mountPoint)
        table.withLock { table in
            table.entries[stack.path]?.overlays.removeAll { $0?.hasEnded ?? (watch == nil) }
            table.entries[stack.path]?.overlays.append(watch)
        }
    }

    func release(_ stacks: [LowerStack]) {
        table.withLock { table in
            for stack in stacks {
                table.entries[stack.path]?.users -= 1
                table.entries[stack.path]?.lastUsed = .now
            }
        }
    }

    private func share(_ key: Key) -> LowerStack? {
        table.withLock { table in
            // Taking one that is in use leaves the others free to change.
            let found = key.layers.suffix(1).flatMap(table.entries(with:)).filter {
                $0.stack.mount == key.mount && $0.stack.layers.map(\.id) == key.layers
                    && access($0.stack.path + "/0", F_OK) == 0
            }.max { ($0.users, $0.lastUsed) < ($1.users, $1.lastUsed) }
            if let found { table.entries[found.stack.path]?.users += 1 }
            return found?.stack
        }
    }

    /// Removes from the cache the changeable stack that begins with most of `layers`, and has the fewest others.
    private func take(beginningWith layers: [Digest], under lock: Lock) -> LowerStack? {
        func rank(_ stack: LowerStack) -> (Int, Int) {
            (zip(stack.layers, layers).prefix { $0.id == $1 }.count, -stack.layers.count)
        }
        return table.withLock { table in
            let found = table.entries(with: layers[0])
                .filter { $0.stack.mount == .metacopy && $0.stack.layers[0].id == layers[0] && $0.isChangeable }
                .map(\.stack).max { rank($0) < rank($1) }
            guard let found else { return nil }
            table.taken.append((found.layers.map(\.id), lock))
            return table.remove(found.path)
        }
    }

    private func assemble(
        _ manifests: [LayerManifest], for mount: LayerMount, in store: SnapshotStore,
        reusing take: ([Digest]) -> LowerStack?
    ) throws -> LowerStack {
        var staged: [String] = []
        defer { for path in staged { FileTree.remove(path) } }
        func stage() -> String {
            staged.append(store.stagingPath())
            return staged[staged.count - 1]
        }
        /// Returns a stack of one or more of the first layers.
        func begin(_ wanted: [LayerManifest]) throws -> LowerStack {
            guard var stack = take(wanted.map(\.id)) else {
                return try materialize(wanted[0], for: mount, at: stage(), in: store)
            }
            staged.append(stack.path)
            try stack.rename(to: stage())
            while !wanted.map(\.id).starts(with: stack.layers.map(\.id)) {
                _ = try publish(stack.pop(to: stage()), users: 0)
            }
            return stack
        }
        var stack = try begin(manifests)
        for manifest in manifests[stack.layers.count...] { try stack.push(begin([manifest]), manifests: manifests) }
        return try publish(stack, users: 1)
    }

    private func materialize(
        _ manifest: LayerManifest, for mount: LayerMount, at staging: String, in store: SnapshotStore
    ) throws -> LowerStack {
        let cost = Int64(manifest.entries.count + 1) * Self.entryCost + (mount == .copy ? manifest.contentBytes : 0)
        evict(from: store, makingRoomFor: cost) { store.backgroundRemover.remove($0) }
        // A block for each directory and for the stack's own files, and a name for each entry.
        let bytes = Int64((manifest.entries.count(where: \.isDirectory) + 3) * 4_096 + manifest.entries.count * 16)
        let layer = LowerStack.Layer(id: manifest.id, cost: cost, metadataBytes: bytes)
        return try LowerStack(at: staging, of: layer, for: mount) { path in
            try makeDirectory(path)
            try LayerMaterializer(manifest: manifest, layer: manifest.id, store: store, mount: mount).make(in: path)
        }
    }

    private func publish(_ staged: LowerStack, users: Int) throws -> LowerStack {
        var stack = staged
        try makeDirectory(path)
        try stack.rename(to: "\(path)/\(stack.mount.rawValue)-\(UInt64.random(in: 0 ... .max))")
        table.withLock { [stack] in $0.insert(Entry(stack: stack, users: users)) }
        return stack
    }

    // MARK: Removal

    /// Moves the stacks that have a layer to the trash, and returns their paths for the caller to delete.
    func detach(_ layer: Digest, from store: SnapshotStore) -> [String] {
        table.withLock { table in table.entries(with: layer).compactMap { table.remove($0.stack.path) } }
            .map { moveToTrash($0, of: store) }
    }

    /// No later process may find a stack half deleted.
    private func moveToTrash(_ stack: LowerStack, of store: SnapshotStore) -> String {
        let trash = root + "/trash/\(store.nextNumber())"
        guard rename(stack.path, trash) != 0 else { return trash }
        unlink(stack.path + "/0.layer")
        return stack.path
    }

    /// Evicts the unused stacks that have expired or lack a layer, and the oldest while the cache is too large.
    fileprivate func evict(from store: SnapshotStore, makingRoomFor cost: Int64, delete: (String) -> Void) {
        let (all, expired) = (table.withLock(\.entries).values, ContinuousClock.now - Self.idleMax)
        let limit = FileSystem.space(at: root).flatMap { $0.total > 0 ? $0.total / Self.diskDivisor : nil } ?? 1 << 40
        var excess = all.reduce(min(cost, limit) - limit) { $0 + min($1.stack.cost, limit) }
        guard excess > 0 || cost == 0 else { return }
        for entry in all.sorted(by: { $0.lastUsed < $1.lastUsed }) {
            let (path, layers) = (entry.stack.path, entry.stack.layers.map(\.id))
            guard excess > 0 || entry.lastUsed < expired || !layers.allSatisfy(store.contains),
                // The mount that needs the room may need one stack of a pinned layer next.
                cost == 0 || !layers.allSatisfy(store.isPinned) || existing(of: layers[layers.count - 1]).count > 1,
                let stack = table.withLock({ $0.entries[path]?.users == 0 ? $0.remove(path) : nil })
            else { continue }
            excess -= min(stack.cost, limit)
            delete(moveToTrash(stack, of: store))
        }
    }

    fileprivate func removeEarlierGenerations() {
        for name in (try? listDirectory(root + "/lower")) ?? [] where name != generation {
            FileTree.remove(root + "/lower/" + name)
        }
        for path in unreadable.withLock({ exchange(&$0, with: []) }) { FileTree.remove(path) }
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

internal import ClusterCache
internal import ClusterModel
package import Files
internal import Foundation
internal import Interfaces
package import OCI
internal import Snapshots
internal import Synchronization
internal import Tasks
internal import Transfer
internal import Worker

/// Trees of clients' directories, kept between builds so that only differences are sent.
package actor LocalSources {
    /// Directories that are kept; beyond it, the one that was unused longest goes.
    static let entriesMax = 64
    /// Trees that clients without a key may use at once for one name and set of patterns; further ones send everything.
    static let keylessMax = 2
    /// A smaller tree of a client without a key is not kept: sending it again is quick, and leaves no doubt.
    static let keylessEntriesMin = 256
    static let keylessBytesMin: Int64 = 4 << 20
    /// Begins the names of trees that no later process uses.
    private static let temporaryPrefix = "passing-"

    private struct Entry {
        var imported: DirectoryImport?
        var lastUsed: UInt64 = 0
        var isBusy = false
        var waiting: [CheckedContinuation<Void, Never>] = []
    }

    private let root: String
    private let snapshots: SnapshotStore
    /// Trees on other nodes; nil for a node without any.
    private let contextReplicator: ContextReplicator?
    /// Is told of damaged files; nil outside a node.
    private let integrity: StoreIntegrity?
    private var directories: [String: Entry] = [:]
    private var uses: UInt64 = 0

    init(root: String, snapshots: SnapshotStore, contextReplicator: ContextReplicator? = nil, integrity: StoreIntegrity? = nil) throws
    {
        self.integrity = integrity
        self.root = root
        self.contextReplicator = contextReplicator
        self.snapshots = snapshots
        try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
        // Those of earlier runs count too.
        for name in try FileManager.default.contentsOfDirectory(atPath: root) {
            if name.hasPrefix(Self.temporaryPrefix) {
                FileTree.remove(root + "/" + name)
            } else {
                directories[name] = Entry()
            }
        }
    }

    /// Brings the client's directory here and returns it as a layer.
    ///
    /// The tree is kept and shared only within a client's shared key. Clients without one, such as `buildctl`, share large
    /// trees among themselves; their session doubts the metadata, since two directories may agree in it and yet differ.
    ///
    /// Each set of patterns has a tree of its own, with just what they select, so that builds with other patterns can
    /// run at once. One that is new begins with the files of the same directory's tree that was used last: after one
    /// more `COPY` or ignored path, only what is not in that tree is sent. When this node has none, it begins with the
    /// copy that a build's earlier home gave to another node; `waits` shows when that takes a while.
    func tree(
        _ request: DirectoryRequest, hint: String, session: any ClientSession,
        waits: @escaping OperationContext.Progress = { _ in },
        progress: @escaping @Sendable (Int64) -> Void
    ) async throws -> LayerChain {
        let source = Self.digest([request.name, hint, session.sharedKey])
        var patterns = [request.includePatterns, request.excludePatterns, request.followPaths]
        if let whole = request.contentPatterns { patterns.append(["listed"] + whole) }
        let name = source + "-" + Self.digest(patterns.map { $0.joined(separator: "\n") })
        guard !session.sharedKey.isEmpty else {
            return try await keylessTree(request, name: name, session: session, progress: progress)
        }
        await lock(name)
        let directory = root + "/" + name
        defer {
            PersistentDirectory(path: directory).recordUse(
                "local source for \(request.name)", at: UnixTime.now() / 1_000_000_000)
            unlock(name)
        }
        let isNew = !FileManager.default.fileExists(atPath: directory)
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
        let replicaName = Digest.of(Array(name.utf8))
        if isNew, request.comparison == .metadata {
            let baseline: Digest?
            if let seed = lastIdle(of: source) {
                baseline = CachedContext(path: root + "/" + seed).baseline
                HardLinkTree.make(of: root + "/" + seed, in: directory)
                TreeDiskUsage.invalidate(root + "/" + seed)
            } else {
                baseline = await contextReplicator?.restore(replicaName, into: directory, waits)
            }
            if let baseline { try CachedContext(path: directory).setBaseline(baseline) }
        }
        let layer = try await receive(request, into: name, session: session, progress: progress)
        contextReplicator?.replicate(layer, of: replicaName, while: session)
        return LayerChain([layer])
    }

    /// Brings a tree that the caller has entered up to date, and returns its layer.
    ///
    /// The client sends those files again that may have been damaged here.
    private func receive(
        _ request: DirectoryRequest, into name: String, session: any ClientSession,
        progress: @escaping @Sendable (Int64) -> Void
    ) async throws -> LayerDescriptor {
        let context = CachedContext(path: root + "/" + name)
        let baseline = context.baseline
        let old = try await BlockingThread.run { [snapshots] in
            guard let baseline else { return LayerManifest?.none }
            if let manifest = try? snapshots.manifest(of: baseline) { return manifest }
            // The layer was quarantined or evicted, so the files cannot be checked.
            try context.clear()
            return nil
        }
        if old == nil { directories[name]?.imported = nil }
        var layer = try await sync(request, into: name, session: session, progress: progress)
        guard layer.id != old?.id else { return layer }
        if let old, request.comparison == .metadata {
            let suspects = try await BlockingThread.run { [snapshots, id = layer.id] in
                // The caller notices a layer that is gone or damaged, and asks again.
                let suspects = CachedContext.suspects(in: (try? snapshots.manifest(of: id)) ?? old, since: old)
                try context.remove(suspects)
                return suspects
            }
            if let first = suspects.first {
                // It shares the files, unless the client has replaced them.
                try await integrity?.verify([old.id])
                let doubted = layer.id
                layer = try await sync(request, into: name, session: session, progress: progress)
                if layer.id != doubted {
                    integrity?.recordCorruption(.context, "\(context.path)\(first.displayPath) differed from the client's file")
                }
            }
        }
        try context.setBaseline(layer.id)
        return layer
    }

    /// Receives the client's changes to a tree and imports it.
    private func sync(
        _ request: DirectoryRequest, into name: String, session: any ClientSession,
        progress: @escaping @Sendable (Int64) -> Void
    ) async throws -> LayerDescriptor {
        let directory = root + "/" + name
        // A failure leaves a tree that is not the layer's any more.
        let last = directories[name]?.imported.take()
        let writes = try snapshots.beginWrites()
        let changes = try await session.receiveDirectory(request, into: directory) { bytes in
            writes.reach(bytes)
            progress(bytes)
        }
        if changes.entries == 0, let last, snapshots.contains(last.layer.id) {
            directories[name]?.imported = last
            return last.layer
        }
        // Not on this actor: the directories of other builds would wait for the disk.
        let imported = try await BlockingThread.run { [snapshots] in
            try snapshots.importDirectory(directory, previous: last?.digests, writes: writes)
        }
        directories[name]?.imported = imported
        return imported.layer
    }

    /// The directory of a client without a key; of a small one only the layer stays.
    private func keylessTree(
        _ request: DirectoryRequest, name shared: String, session: any ClientSession,
        progress: @escaping @Sendable (Int64) -> Void
    ) async throws -> LayerChain {
        let free = (0..<Self.keylessMax).map { "\(Self.temporaryPrefix)\(shared)-\($0)" }
            .first { directories[$0]?.isBusy != true }
        let name = free ?? Self.temporaryPrefix + UUID().uuidString
        let directory = root + "/" + name
        await lock(name)
        var stays = false
        defer {
            if stays {
                PersistentDirectory(path: directory).recordUse(
                    "local source for \(request.name)", at: UnixTime.now() / 1_000_000_000)
                unlock(name)
            } else {
                // What cannot be removed now goes at the next start.
                FileTree.remove(directory)
                directories[name] = nil
            }
        }
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
        let layer = try await receive(request, into: name, session: session, progress: progress)
        if free != nil, let entries = try? snapshots.manifest(of: layer.id).entries {
            let isLarge = entries.count >= Self.keylessEntriesMin || layer.bytes >= Self.keylessBytesMin
            // A sync never takes extended attributes away.
            stays = isLarge && entries.allSatisfy(\.attributes.isEmpty)
        }
        return LayerChain([layer])
    }

    private static func digest(_ parts: [String]) -> String {
        Digest.of(Array(parts.joined(separator: "\u{0}").utf8)).hex
    }

    /// The tree of a directory that was used last, whatever its patterns, among those that no sync changes now.
    private func lastIdle(of source: String) -> String? {
        directories.filter { $0.key.hasPrefix(source + "-") && !$0.value.isBusy }
            .max { ($0.value.lastUsed, $0.key) < ($1.value.lastUsed, $1.key) }?.key
    }

    /// One sync of a directory at a time.
    private func lock(_ name: String) async {
        if directories[name, default: Entry()].isBusy {
            await withCheckedContinuation { directories[name, default: Entry()].waiting.append($0) }
        } else {
            directories[name, default: Entry()].isBusy = true
        }
    }

    private func unlock(_ name: String) {
        uses += 1
        directories[name]?.lastUsed = uses
        guard directories[name]?.waiting.isEmpty == false else {
            directories[name]?.isBusy = false
            evict()
            return
        }
        directories[name]?.waiting.removeFirst().resume()
    }

    private func evict() {
        while directories.count > Self.entriesMax {
            let idle = directories.filter { !$0.value.isBusy }
            guard let oldest = idle.min(by: { ($0.value.lastUsed, $0.key) < ($1.value.lastUsed, $1.key) }) else {
                return
            }
            directories[oldest.key] = nil
            // What cannot be removed now is found again at the next start.
            FileTree.remove(root + "/" + oldest.key)
        }
    }

    // MARK: Usage

    /// A tree that is kept, whether a sync changes it now, and the layer that shares its files.
    package typealias Usage = (name: String, directory: PersistentDirectory, isInUse: Bool, layer: Digest?)

    package func usage() -> [Usage] {
        directories.sorted { $0.key < $1.key }.map { name, tree in
            (name, PersistentDirectory(path: root + "/" + name), tree.isBusy, CachedContext(path: root + "/" + name).baseline)
        }
    }

    /// Removes a tree unless a sync changes it; returns whether it is gone.
    package func remove(_ name: String) async -> Bool {
        guard let tree = directories[name], !tree.isBusy else { return directories[name] == nil }
        // Out of the way first: other syncs do not wait until it is gone, and what a crash leaves goes at the next start.
        let aside = root + "/" + Self.temporaryPrefix + UUID().uuidString
        guard rename(root + "/" + name, aside) == 0 || errno == ENOENT else { return false }
        directories[name] = nil
        return (try? await BlockingThread.run { FileTree.remove(aside) == nil }) ?? false
    }
}

package import Authorization
internal import Cluster
package import ClusterCache
package import ClusterModel
package import Files
internal import Foundation
package import Interfaces
package import OCI
package import Snapshots
internal import Synchronization
internal import Tasks
internal import Transfer
internal import Worker

/// Caches clients' directories between builds, so that only differences are transferred.
package actor LocalSources {
    /// The most cached directories; the team with the most loses its least recently used one.
    static let entriesMax = 64
    /// The most cached directories per name and pattern set for clients without a shared key.
    ///
    /// Further concurrent builds send everything.
    static let keylessMax = 2
    /// A smaller directory of a client without a shared key is not cached: resending it is fast and safe.
    static let keylessEntriesMin = 256
    static let keylessBytesMin: Int64 = 4 << 20
    /// The longest wait for a checkout that another sync is replacing; the client then sends the files.
    private static let checkoutLockTimeout = Duration.seconds(5)
    /// The name prefix of directories that a later process does not reuse.
    private static let temporaryPrefix = "passing-"

    /// The parts of a node that relate its contexts to those of other nodes and of earlier builds.
    package struct Cluster {
        let replicator: ContextReplicator
        /// Whether contexts are replicated to other nodes, and pulled from them.
        let usesReplicas: Bool
        let recycle: RecycledLayer.Provider

        package init(replicator: ContextReplicator, usesReplicas: Bool, recycle: @escaping RecycledLayer.Provider) {
            self.replicator = replicator
            self.usesReplicas = usesReplicas
            self.recycle = recycle
        }
    }

    private struct Entry {
        var imported: DirectoryImport?
        var lastUsed: UInt64 = 0
    }

    private let root: String
    private let snapshots: SnapshotStore
    private let scopes: ScopePolicies
    /// Nil outside a node.
    private let cluster: Cluster?
    /// Receives reports of corrupt files; nil outside a node.
    private let integrity: StoreIntegrity?
    private var directories: [String: Entry] = [:]
    private var uses: UInt64 = 0
    /// Serialises the syncs of each directory.
    private let locks = KeyedLock<String>()
    private let checkoutLocks = KeyedLock<Digest>()

    package init(
        root: String, snapshots: SnapshotStore, cluster: Cluster? = nil, integrity: StoreIntegrity? = nil,
        scopes: ScopePolicies = ScopePolicies()
    ) throws {
        self.scopes = scopes
        self.cluster = cluster
        self.integrity = integrity
        self.root = root
        self.snapshots = snapshots
        try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
        // Clients choose the modes of these files, including setuid, so the machine's users must not reach them.
        try FileManager.default.setAttributes([.posixPermissions: 0o700], ofItemAtPath: root)
        // Directories of earlier runs are reused.
        for name in try FileManager.default.contentsOfDirectory(atPath: root) {
            if name.hasPrefix(Self.temporaryPrefix) {
                FileTree.remove(root + "/" + name)
            } else {
                directories[name] = Entry()
            }
        }
    }

    /// Syncs a client's directory and returns it as a layer.
    ///
    /// The cached directory is shared only within a client's shared key. Clients without one, such as `buildctl`, share
    /// large directories with each other; their sync also samples file content, because two directories may have equal
    /// metadata and still differ. A client that imitates metadata can thus read or plant files, so a scope never uses
    /// the directory of another one, not even of an ancestor. `KeptFiles` decides which files need not be sent.
    ///
    /// Each set of patterns has its own cached directory, so that builds with different patterns can run concurrently.
    /// A new one starts from the most recently used directory of the same source, so that after a changed `COPY` or
    /// ignored path only the missing files are sent. If there is none, it starts from a replica on another node;
    /// `waits` shows that wait.
    package func tree(
        _ request: DirectoryRequest, hint: String, session: any ClientSession, scope: CacheScope,
        waits: @escaping OperationContext.Progress = { _ in },
        progress: @escaping @Sendable (Int64) -> Void
    ) async throws -> LayerChain {
        // Clients that list digests do not depend on the order of syncs, so they do not report theirs.
        let variant = session.serves(DirectoryRequest.digestsMethod) ? ["digests"] : []
        let source = scope.storageKey(Self.digest([request.name, hint, session.sharedKey] + variant))
        var patterns = [request.includePatterns, request.excludePatterns, request.followPaths]
        if let whole = request.contentPatterns { patterns.append(["listed"] + whole) }
        let name = source.hex + "-" + Self.digest(patterns.map { $0.joined(separator: "\n") }).hex
        guard !session.sharedKey.isEmpty else {
            return try await keylessTree(
                request, name: name, of: source, session: session, scope: scope, progress: progress)
        }
        let ticket = try await lock(name)
        let directory = root + "/" + name
        defer { unlock(ticket, of: name, after: request) }
        let isNew = !FileManager.default.fileExists(atPath: directory)
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
        let replicaName = Digest.of(Array(name.utf8))
        let replicator = cluster.flatMap { $0.usesReplicas ? $0.replicator : nil }
        if isNew, request.comparison == .metadata {
            let baseline: Digest?
            if let seed = lastIdle(of: source.hex) {
                baseline = CachedContext(path: root + "/" + seed).baseline
                HardLinkTree.make(of: root + "/" + seed, in: directory)
                TreeDiskUsage.invalidate(root + "/" + seed)
            } else {
                baseline = await replicator?.restore(replicaName, into: directory, waits)
            }
            if let baseline { try CachedContext(path: directory).setBaseline(baseline) }
        }
        let layer = try await receive(
            request, into: name, of: source, session: session, scope: scope, progress: progress)
        replicator?.replicate(layer, of: replicaName, in: scope, while: session)
        return LayerChain([layer])
    }

    /// Updates a directory that the caller has locked, and returns its layer.
    ///
    /// Files that may be corrupt are transferred again.
    private func receive(
        _ request: DirectoryRequest, into name: String, of source: Digest, session: any ClientSession,
        scope: CacheScope,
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
        PersistentDirectory(path: context.path).setScope(path: scope.path)
        if old == nil { directories[name]?.imported = nil }
        let (listsDigests, compares) = (session.serves(DirectoryRequest.digestsMethod), request.comparison == .metadata)
        var last = old
        if !listsDigests, compares, let old, let cluster {
            last = await cluster.replicator.lastSync(of: source, known: old)
        }
        let kept = KeptFiles(of: old, by: listsDigests ? .digest : .lastSync(last))
        let search = (listsDigests && compares ? cluster : nil).map {
            CheckoutSearch(
                for: request, scope: scope, cluster: $0, snapshots: snapshots,
                cache: .init(owner: self, name: name, baseline: old, kept: kept))
        }
        defer { search?.release() }
        var checked = request
        checked.keeps = { kept.keeps($0) }
        var searching = checked
        if let search { searching.findCheckout = { await search.find($0) } }
        var layer = try await sync(searching, into: name, session: session, search: search, progress: progress)
        if let old, layer.id != old.id {
            let suspects = try await BlockingThread.run { [snapshots, id = layer.id] in
                // The caller notices a missing or corrupt layer and retries.
                let suspects = kept.suspects(in: (try? snapshots.manifest(of: id)) ?? old)
                try context.remove(suspects)
                return suspects
            }
            if let first = suspects.first {
                // The old layer shares the files, unless the client has replaced them.
                try await integrity?.verify([old.id])
                let doubted = layer.id
                layer = try await sync(checked, into: name, session: session, progress: progress)
                if layer.id != doubted {
                    let path = context.path + "/" + String(decoding: first, as: UTF8.self)
                    integrity?.corruption.record(.context, "\(path) differed from the client's file")
                }
            }
        }
        search?.record(layer)
        if layer.id != old?.id { try context.setBaseline(layer.id) }
        if !listsDigests { cluster?.replicator.recordSync(layer, of: source) }
        return layer
    }

    /// Receives the client's changes to a directory and imports it as a layer.
    private func sync(
        _ request: DirectoryRequest, into name: String, session: any ClientSession, search: CheckoutSearch? = nil,
        progress: @escaping @Sendable (Int64) -> Void
    ) async throws -> LayerDescriptor {
        let directory = root + "/" + name
        // After a failure the directory no longer matches the layer.
        let last = directories[name]?.imported.take()
        // A new file may get the inode number, size and time of one that this sync removes.
        if let last { try await BlockingThread.runPooled { last.digests.waitUntilSettled() } }
        let writes = try snapshots.beginWrites()
        let changes = try await withDiskShare(of: [directory]) {
            try await session.receiveDirectory(request, into: directory) { bytes in
                writes.reach(bytes)
                progress(bytes)
            }
        }
        if changes.entries == 0, let last, snapshots.contains(last.layer.id) {
            directories[name]?.imported = last
            return last.layer
        }
        // Runs off this actor, so that other builds' directories do not wait for the disk.
        let imported = try await BlockingThread.run { [snapshots] in
            try snapshots.importDirectory(
                directory, previous: last?.digests, writes: writes, recycled: search?.takeRecycled())
        }
        directories[name]?.imported = imported
        return imported.layer
    }

    /// Syncs the directory of a client without a shared key.
    ///
    /// Of a small directory, only the layer is kept.
    private func keylessTree(
        _ request: DirectoryRequest, name shared: String, of source: Digest, session: any ClientSession,
        scope: CacheScope,
        progress: @escaping @Sendable (Int64) -> Void
    ) async throws -> LayerChain {
        let free = (0..<Self.keylessMax).map { "\(Self.temporaryPrefix)\(shared)-\($0)" }
            .first { !locks.isLocked($0) }
        let name = free ?? Self.temporaryPrefix + UUID().uuidString
        let directory = root + "/" + name
        let ticket = try await lock(name)
        var stays = false
        defer {
            if stays {
                unlock(ticket, of: name, after: request)
            } else {
                // Anything that cannot be removed now is removed at the next start.
                FileTree.remove(directory)
                directories[name] = nil
                ticket.release()
            }
        }
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
        let layer = try await receive(
            request, into: name, of: source, session: session, scope: scope, progress: progress)
        if free != nil, let entries = try? snapshots.manifest(of: layer.id).entries {
            stays = entries.count >= Self.keylessEntriesMin || layer.bytes >= Self.keylessBytesMin
        }
        return LayerChain([layer])
    }

    static func digest(_ parts: [String]) -> Digest {
        Digest.of(Array(parts.joined(separator: "\u{0}").utf8))
    }

    /// The most recently used directory of a source, with any patterns, that is not being synced.
    private func lastIdle(of source: String) -> String? {
        directories.filter { $0.key.hasPrefix(source + "-") && !locks.isLocked($0.key) }
            .max { ($0.value.lastUsed, $0.key) < ($1.value.lastUsed, $1.key) }?.key
    }

    private func lock(_ name: String) async throws -> KeyedLock<String>.Ticket {
        if directories[name] == nil { directories[name] = Entry() }
        let ticket = locks.request(name)
        do { try await ticket.wait() } catch {
            ticket.release()
            throw error
        }
        return ticket
    }

    private func unlock(_ ticket: KeyedLock<String>.Ticket, of name: String, after request: DirectoryRequest) {
        PersistentDirectory(path: root + "/" + name).recordUse(
            "local source for \(request.name)", at: UnixTime.now() / 1_000_000_000)
        uses += 1
        directories[name]?.lastUsed = uses
        ticket.release()
        evict()
    }

    private func evict() {
        while directories.count > Self.entriesMax {
            let teams = Dictionary(grouping: directories.filter { !locks.isLocked($0.key) }) {
                scopes.owner(of: CacheScope(PersistentDirectory(path: root + "/" + $0.key).scopePath) ?? .root).team
            }
            let idle = teams.values.max { $0.count < $1.count } ?? []
            guard let oldest = idle.min(by: { ($0.value.lastUsed, $0.key) < ($1.value.lastUsed, $1.key) }) else {
                return
            }
            directories[oldest.key] = nil
            // Anything that cannot be removed now is found again at the next start.
            FileTree.remove(root + "/" + oldest.key)
        }
    }

    // MARK: Recycling

    /// Waits for the earlier searches for a checkout, and returns a ticket that the caller must release.
    ///
    /// A search would otherwise find no checkout between the eviction of one version and the import of the next.
    func lockCheckout(_ name: Digest) async -> KeyedLock<Digest>.Ticket {
        let ticket = checkoutLocks.request(name)
        // A stalled client delays only the next search.
        if (try? await ticket.wait(timeout: Self.checkoutLockTimeout)) == false { ticket.takeOver() }
        return ticket
    }

    /// Recycles a layer for the sync of the directory `name`, unless a build or another directory needs it.
    ///
    /// With `evictsDirectories`, directories of the same scope that were used only once are removed with it: a CI
    /// runner that is new for each job never returns to its directory.
    func recycle(_ layer: Digest, for name: String, evictsDirectories: Bool) async -> RecycledLayer? {
        let scope = PersistentDirectory(path: root + "/" + name).scopePath
        let others = usage().filter { $0.layer == layer && $0.name != name }
        let areUnused = others.allSatisfy {
            evictsDirectories && !$0.isInUse && $0.directory.usage?.uses == 1 && $0.directory.scopePath == scope
        }
        guard areUnused, let recycled = await cluster?.recycle(layer) else { return nil }
        for other in others { _ = await remove(other.name) }
        return recycled
    }

    // MARK: Usage

    /// A cached directory, whether it is being synced, and the layer that shares its files.
    package typealias Usage = (name: String, directory: PersistentDirectory, isInUse: Bool, layer: Digest?)

    package func usage() -> [Usage] {
        directories.sorted { $0.key < $1.key }.map { name, _ in
            (
                name, PersistentDirectory(path: root + "/" + name), locks.isLocked(name),
                CachedContext(path: root + "/" + name).baseline
            )
        }
    }

    /// Removes a directory unless it is being synced; returns whether it is gone.
    package func remove(_ name: String) async -> Bool {
        guard directories[name] != nil, !locks.isLocked(name) else { return directories[name] == nil }
        // Renamed first, so that other syncs need not wait and the next start cleans up after a crash.
        let aside = root + "/" + Self.temporaryPrefix + UUID().uuidString
        guard rename(root + "/" + name, aside) == 0 || errno == ENOENT else { return false }
        directories[name] = nil
        return (try? await BlockingThread.run { FileTree.remove(aside) == nil }) ?? false
    }
}

extension LocalSources: NodeComponent {
    package func cacheUsage() async throws -> [CacheUsage] {
        try await BlockingThread.run { [contexts = usage(), scopes] in
            contexts.compactMap { name, directory, isInUse, layer in
                var usage = CacheUsage(directory, id: name, kind: "source.local", isInUse: isInUse, scopes)
                // The layer shares the directory's files, which stay on the disk until both are removed.
                usage?.parents = layer.map { [$0.hex] } ?? []
                return usage
            }
        }
    }

    package func evict(_ entry: CacheUsage) async throws -> Bool { await remove(entry.id) }
}

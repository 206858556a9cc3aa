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

/// Remembers the layers that clients' directories last were, so that only differences are transferred.
///
/// Each has an empty directory below `root`, whose attributes name the layer and record its use.
package actor LocalSources {
    /// A smaller directory of a client without a shared key is not remembered: resending it is fast and safe.
    static let keylessEntriesMin = 256
    static let keylessBytesMin: Int64 = 4 << 20
    /// The longest wait for another sync of the same source; the client then sends the shared files again.
    private static let syncLockTimeout = Duration.seconds(5)
    /// A peer's checkout is pulled only if it is at most this many times as large as the files that it may supply.
    private static let pullFactorMax: Int64 = 2
    private static let layerAttribute = UserNamespace.attributePrefix + "layer"

    /// The parts of a node that relate its contexts to those of other nodes and of earlier builds.
    package struct Cluster {
        let replicator: ContextReplicator
        /// Whether contexts are replicated to other nodes, and pulled from them.
        let usesReplicas: Bool

        package init(replicator: ContextReplicator, usesReplicas: Bool) {
            self.replicator = replicator
            self.usesReplicas = usesReplicas
        }
    }

    private struct Entry {
        var layer: Digest
        var scope: CacheScope
        /// When its files were last known to be intact, in Unix nanoseconds.
        var checked: Int64 = 0
        var lastUsed: UInt64 = 0
    }

    /// One running sync.
    private final class Sync: Sendable {
        let scope: CacheScope
        /// Identifies the client's directory within its scope.
        let source: Digest
        let patterns: Digest
        let isKeyless: Bool
        let listsDigests: Bool
        /// The layers whose files it reuses.
        let held: LayerPins
        /// Other syncs of the source wait for it while it receives most of its files.
        let lock = Mutex<KeyedLock<Digest>.Ticket?>(nil)
        /// The name under which later checkouts of the same repository find its result.
        let checkout = Mutex<Digest?>(nil)

        var name: String { source.hex + "-" + patterns.hex }

        init(
            _ request: DirectoryRequest, hint: String, _ session: any ClientSession, _ scope: CacheScope,
            revocation: Int64, held: LayerPins
        ) {
            self.scope = scope
            self.held = held
            isKeyless = session.sharedKey.isEmpty
            // Clients that list digests do not depend on the order of syncs, so they do not report theirs.
            listsDigests = session.serves(DirectoryRequest.digestsMethod)
            // A revoked client may have planted files with the metadata of honest ones. Digests cannot be imitated.
            let period: [String] = revocation > 0 ? ["revocation \(revocation)"] : []
            source = scope.storageKey(
                digest([request.name, hint, session.sharedKey] + (listsDigests ? ["digests"] : period)))
            var lists = [request.includePatterns, request.excludePatterns, request.followPaths]
            if let whole = request.contentPatterns { lists.append(["listed"] + whole) }
            patterns = digest(lists.map { $0.joined(separator: "\n") })
        }

        func unlock() { lock.withLock { $0.take() }?.release() }
    }

    private let root: String
    /// The most remembered directories; the team with the most loses its least recently used one.
    ///
    /// A build has about three: its Dockerfile, its ignore file and its context.
    private let entriesMax: Int
    private let snapshots: SnapshotStore
    private let scopes: LiveSetting<ScopePolicies>
    /// Nil outside a node.
    private let cluster: Cluster?
    /// Nil outside a node.
    private let integrity: StoreIntegrity?
    /// Returns the generation of the newest revocation that affects a scope.
    private let revocation: @Sendable (CacheScope) -> Int64
    private var directories: [String: Entry] = [:]
    private var uses: UInt64 = 0
    private let locks = KeyedLock<Digest>()

    package init(
        root: String, snapshots: SnapshotStore, cluster: Cluster? = nil, integrity: StoreIntegrity? = nil,
        scopes: LiveSetting<ScopePolicies> = LiveSetting(ScopePolicies()),
        entriesMax: Int = 1_024, revocation: @escaping @Sendable (CacheScope) -> Int64 = { _ in 0 }
    ) throws {
        self.entriesMax = entriesMax
        self.revocation = revocation
        self.scopes = scopes
        self.cluster = cluster
        self.integrity = integrity
        self.root = root
        self.snapshots = snapshots
        try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
        for name in try FileManager.default.contentsOfDirectory(atPath: root) {
            let path = root + "/" + name
            let value = try? ExtendedAttributes.value(of: Self.layerAttribute, at: path, shown: path)
            if let layer = value.flatMap({ Digest(bytes: $0) }), snapshots.contains(layer) {
                let scope: CacheScope = CacheScope(PersistentDirectory(path: path).scopePath) ?? .root
                directories[name] = Entry(layer: layer, scope: scope)
            } else {
                FileTree.remove(path)
            }
        }
    }

    /// Syncs a client's directory and returns it as a layer.
    ///
    /// An earlier sync is used only within a client's shared key. Clients without one, such as `buildctl`, share
    /// large directories with each other; their sync also samples file content, because two directories may have equal
    /// metadata and still differ. A client that imitates metadata can thus read or plant files, so a scope never uses
    /// the directory of another one, not even of an ancestor. `KnownFiles` decides which files need not be sent.
    ///
    /// Files come from the last layer with the same patterns, and from the last one with any patterns, so the targets of
    /// a bake send their shared files once. If there is neither, they come from a replica on another node; `waits` shows
    /// that wait. Only a client that `canFailOver` gets a replica.
    package func tree(
        _ request: DirectoryRequest, hint: String, session: any ClientSession, scope: CacheScope,
        canFailOver: Bool = false, waits: @escaping OperationContext.Progress = { _ in },
        progress: @escaping @Sendable (Int64) -> Void
    ) async throws -> LayerChain {
        try await CorruptDataError.retrying { @Sendable _ in
            let sync = Sync(
                request, hint: hint, session, scope, revocation: revocation(scope), held: LayerPins(snapshots))
            return try await run(
                sync, request, session: session, canFailOver: canFailOver, waits: waits, progress: progress)
        }
    }

    private func run(
        _ sync: Sync, _ request: DirectoryRequest, session: any ClientSession, canFailOver: Bool,
        waits: @escaping OperationContext.Progress, progress: @escaping @Sendable (Int64) -> Void
    ) async throws -> LayerChain {
        defer {
            sync.held.release()
            sync.unlock()
        }
        let (replicaName, compares) = (Digest.of(Array(sync.name.utf8)), request.comparison == .metadata)
        let replicator = cluster.flatMap { $0.usesReplicas && canFailOver && !sync.isKeyless ? $0.replicator : nil }
        let isNew = compares && earlier(than: sync).isEmpty
        let replica = isNew ? await replicator?.restore(replicaName, held: sync.held, waits) : nil
        let staged = try StagedLayer(in: snapshots, chargedTo: .current)
        defer { staged.remove() }
        let transfer = ContextTransfer(to: staged, isKeyless: sync.isKeyless) { [self] entries, listed in
            compares ? try await search(for: sync, entries, listed, replica: replica) : [:]
        }
        try await session.receiveDirectory(request, into: transfer, progress: progress)
        let layer = try await transfer.seal()
        let earlier = earlier(than: sync)
        let same = earlier.first { $0.layer == layer.id }
        if same == nil { try await check(earlier, sharingWith: layer.id) }
        remember(layer, checked: same?.checked ?? UnixTime.now(), of: sync, as: "local source for \(request.name)")
        if let name = sync.checkout.withLock(\.self) { cluster?.replicator.keep(layer, of: name) }
        if let cluster, !sync.listsDigests {
            let lock = sync.lock.withLock { $0.take() }
            cluster.replicator.recordSync(layer, of: sync.source) { lock?.release() }
        }
        replicator?.replicate(layer, of: replicaName, in: sync.scope, while: session)
        return LayerChain([layer])
    }

    /// Verifies the earlier layers whose files may have changed, before steps read them as part of a new one.
    ///
    /// - Throws: `CorruptDataError` if the new layer was quarantined with them.
    private func check(_ earlier: [Entry], sharingWith layer: Digest) async throws {
        guard let integrity, !earlier.isEmpty else { return }
        let suspects = try await BlockingThread.runPooled { [verifier = LayerVerifier(of: snapshots)] in
            earlier.filter { (try? verifier.hasChangedFiles($0.layer, since: $0.checked)) == true }.map(\.layer)
        }
        guard try await !integrity.verify(suspects), !snapshots.contains(layer) else { return }
        integrity.corruption.record(.context, "layer \(layer) had a corrupt file, which the client sends again")
        throw CorruptDataError()
    }

    /// Returns the content of the listed files that the client need not send.
    @concurrent private nonisolated func search(
        for sync: Sync, _ entries: [LayerEntry], _ listed: [ListedEntry], replica: Digest?
    ) async throws -> [Int: LayerEntry.Kind] {
        if !sync.isKeyless {
            let ticket = locks.request(sync.source)
            sync.lock.withLock { $0 = ticket }
            if try await !ticket.wait(timeout: Self.syncLockTimeout) { ticket.takeOver() }
        }
        let earlier = try await manifests(
            of: self.earlier(than: sync).map(\.layer) + [replica].compactMap(\.self), in: sync.held)
        var last = sync.listsDigests ? nil : earlier.first
        if last != nil, let cluster { last = await cluster.replicator.lastSync(of: sync.source) }
        var known = KnownFiles(entries, listed, lastSync: last)
        for layer in earlier { known.search(layer) }
        // A fresh checkout at another path is a new source. The MinHash of the paths identifies its repository: two
        // commits agree in it with a probability of shared paths / all paths.
        if sync.listsDigests, let cluster, let bytes = known.missingBytes(limit: ContextReplicator.replicaBytesMax),
            let repository = entries.lazy.filter({ !$0.isDirectory }).map({ Digest.of($0.path) }).min()
        {
            let name = sync.scope.storageKey(Self.digest(["checkout", repository.hex, sync.patterns.hex]))
            sync.checkout.withLock { $0 = name }
            let pullBytesMax = cluster.usesReplicas ? bytes * Self.pullFactorMax : nil
            if let checkout = await cluster.replicator.checkout(name, pullBytesMax: pullBytesMax, held: sync.held) {
                for layer in try await manifests(of: [checkout], in: sync.held) { known.search(layer) }
            }
        }
        if 2 * known.found.count >= entries.count(where: { !$0.isDirectory }) { sync.unlock() }
        return known.found
    }

    /// Pins and reads the layers that were neither evicted nor quarantined.
    private nonisolated func manifests(of layers: [Digest], in held: LayerPins) async throws -> [LayerManifest] {
        try await BlockingThread.runPooled { [snapshots] in
            layers.filter { held.hold([$0]) }.compactMap { try? snapshots.manifest(of: $0) }
        }
    }

    /// The source's last layer on this node, and its last one with the same patterns.
    private func earlier(than sync: Sync) -> [Entry] {
        let prefix = sync.isKeyless ? sync.name : sync.source.hex
        let latest = directories.lazy.filter { $0.key.hasPrefix(prefix) }
            .max { ($0.value.lastUsed, $0.key) < ($1.value.lastUsed, $1.key) }
        return [latest?.value, latest?.key == sync.name ? nil : directories[sync.name]].compactMap(\.self)
    }

    private func remember(_ layer: LayerDescriptor, checked: Int64, of sync: Sync, as text: String) {
        // A client sends holes too.
        if sync.isKeyless, let manifest = try? snapshots.manifest(of: layer.id),
            manifest.contentBytes < Self.keylessBytesMin, manifest.entries.count < Self.keylessEntriesMin
        {
            return remove(sync.name)
        }
        let directory = PersistentDirectory(path: root + "/" + sync.name)
        if directories[sync.name]?.layer != layer.id {
            // If this fails, the client sends its files again after a restart.
            mkdir(directory.path, 0o700)
            try? ExtendedAttributes.set(Self.layerAttribute, to: layer.id.bytes, at: directory.path, shown: "")
            directory.setScope(path: sync.scope.path)
        }
        directory.recordUse(text, at: UnixTime.seconds)
        uses += 1
        directories[sync.name] = Entry(layer: layer.id, scope: sync.scope, checked: checked, lastUsed: uses)
        guard directories.count > entriesMax else { return }
        let teams = Dictionary(grouping: Dictionary(grouping: directories, by: \.value.scope)) {
            scopes.current.owner(of: $0.key).team
        }
        let largest = teams.values.map { $0.flatMap(\.value) }.max { $0.count < $1.count } ?? []
        if let oldest = largest.min(by: { ($0.value.lastUsed, $0.key) < ($1.value.lastUsed, $1.key) }) {
            remove(oldest.key)
        }
    }

    static func digest(_ parts: [String]) -> Digest {
        Digest.of(Array(parts.joined(separator: "\u{0}").utf8))
    }

    // MARK: Usage

    /// A remembered directory and its layer.
    package typealias Usage = (name: String, directory: PersistentDirectory, layer: Digest)

    package func usage() -> [Usage] {
        directories.sorted { $0.key < $1.key }.map { ($0, PersistentDirectory(path: root + "/" + $0), $1.layer) }
    }

    /// Forgets a directory; running syncs have pinned the layers that they need.
    package func remove(_ name: String) {
        if directories.removeValue(forKey: name) != nil { FileTree.remove(root + "/" + name) }
    }
}

extension LocalSources: NodeComponent {
    package func cacheUsage() async throws -> [CacheUsage] {
        try await BlockingThread.run { [contexts = usage(), scopes = scopes.current] in
            contexts.compactMap { name, directory, layer in
                var usage = CacheUsage(directory, id: name, kind: "source.local", isInUse: false, scopes)
                usage?.parents = [layer.hex]
                return usage
            }
        }
    }

    package func evict(_ entry: CacheUsage) -> Bool {
        remove(entry.id)
        return true
    }
}

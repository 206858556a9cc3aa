package import ClusterModel
internal import Files
internal import Glibc
internal import OCI
package import Tasks
internal import Transfer

extension SnapshotStore {
    /// Mounts a writable snapshot on top of `chain`.
    ///
    /// End it with `commit` or `discard`.
    ///
    /// - Throws: `SnapshotError` if a layer is missing, the disk is full or the mount fails.
    package func prepare(over chain: LayerChain, chargedTo account: (any DiskAccount)?) throws -> ActiveSnapshot {
        try mount(chain, isWritable: true, account)
    }

    /// Returns a read-only snapshot of `chain`.
    ///
    /// - Throws: `SnapshotError` if a layer is missing, the disk is full or the mount fails.
    package func view(of chain: LayerChain, chargedTo account: (any DiskAccount)?) throws -> ViewSnapshot {
        let mounted = try mount(chain, isWritable: false, account)
        return ViewSnapshot(path: mounted.path) {
            [self, directory = mounted.directory, pinned = mounted.pinned, lowers = mounted.lowers] in
            release(directory, pinned, lowers)
        }
    }

    /// Discards a writable snapshot and its changes; it has no effect after `commit`.
    package func discard(_ work: ActiveSnapshot) {
        if work.close() { release(work.directory, work.pinned, work.lowers) }
    }

    private func mount(_ chain: LayerChain, isWritable: Bool, _ account: (any DiskAccount)?) throws -> ActiveSnapshot {
        let stack = try DerivedSnapshots(in: self, chargedTo: account).stackable(chain)
        let (pinned, relative) = (chain.layers.map(\.id) + stack, "work/\(nextNumber())")
        let (directory, upper) = (root + "/" + relative, relative + "/upper")
        var lowers: [UnpackedLayer] = []
        try pin(pinned)
        do {
            let (writes, manifests) = (try durability.beginWrites(), try stack.map(manifest))
            for manifest in manifests { lowers.append(try unpack(manifest)) }
            for name in ["", "/upper", "/merged"] + (isWritable ? ["/work"] : []) {
                try makeDirectory(directory + name)
            }
            // The uppermost directory provides the root's metadata.
            let rootEntry = Self.rootEntry(of: manifests)
            try LayerMaterializer.setMetadata(ofRoot: directory + "/upper", to: rootEntry)
            let paths = lowers.reversed().map {
                String(decoding: $0.root.utf8.dropFirst(root.utf8.count + 1), as: UTF8.self)
            }
            // overlayfs requires a lower directory, and scratch has none.
            try SnapshotError.converting(
                MountTable.mountOverlay(
                    base: root, lowers: (isWritable ? [] : [upper]) + (paths.isEmpty ? ["empty"] : paths),
                    upper: isWritable ? upper : nil, work: isWritable ? relative + "/work" : nil,
                    target: relative + "/merged", links: relative + "/links"))
            return ActiveSnapshot(
                chain: chain, directory: directory, rootEntry: rootEntry, pinned: pinned, writes: writes,
                lowers: lowers, account: account)
        } catch {
            release(directory, pinned, lowers)
            throw error
        }
    }

    /// Unmounts and removes a snapshot's directory as far as it exists, and releases its layers.
    private func release(_ directory: String, _ pinned: [Digest], _ lowers: [UnpackedLayer]) {
        try? MountTable.unmount(directory + "/merged")
        // Files that cannot be removed, such as those of a lazily unmounted overlay, are removed at the next start.
        FileTree.remove(directory)
        for lower in lowers { lower.release(afterMount: true) }
        unpin(pinned)
    }

    /// The root directory's metadata if no layer specifies it.
    static let defaultRoot = LayerEntry(path: [], mode: 0o755, kind: .directory(isOpaque: false))

    /// Returns the root directory's metadata from the uppermost layer that specifies it.
    private static func rootEntry(of manifests: [LayerManifest]) -> LayerEntry {
        for manifest in manifests.reversed() {
            guard var first = manifest.entries.first, first.path.isEmpty else { continue }
            first.kind = .directory(isOpaque: false)
            return first
        }
        return Self.defaultRoot
    }

    /// Turns the changes in `work` into a durable layer, and ends the snapshot.
    ///
    /// The root directory is part of the layer if its mode, owner or attributes changed; its time alone does not count.
    /// Sockets are dropped. The layers whose files `copied` names must be pinned.
    ///
    /// - Returns: nil if nothing changed.
    /// - Throws: `SnapshotError`; the snapshot is then removed too.
    package func commit(
        _ work: ActiveSnapshot, knowing copied: CopiedContents = CopiedContents()
    ) throws -> LayerDescriptor? {
        precondition(work.close(), "a snapshot was committed twice or after it was discarded")
        // The data of a failed commit is removed synchronously, because the disk may be full.
        var isEmptied = false
        defer {
            if isEmptied { backgroundRemover.remove(work.directory) } else { FileTree.remove(work.directory) }
            for lower in work.lowers { lower.release(afterMount: true) }
            unpin(work.pinned)
        }
        try SnapshotError.converting(MountTable.unmount(work.path))
        // This detaches the copies of the mount that starting containers have inherited.
        rmdir(work.path)
        let lowers = LayerStack(try work.chain.layers.map { try self.manifest(of: $0.id) }[...])
        let changes = try UpperDirectoryDiff(of: work, over: lowers, knowing: copied, in: self) {
            try tree(of: work.chain)
        }
        var (entries, comparable) = (changes.entries, work.rootEntry)
        comparable.modified = changes.root.modified
        if comparable != changes.root { entries.append(changes.root) }
        isEmptied = entries.isEmpty
        guard !entries.isEmpty else { return nil }
        let manifest = try buildLayerManifest(entries)
        if let written = changes.filesBesideCopies {
            try seal(manifest, in: work.layer, new: written, work.writes, chargedTo: work.account)
            directory(of: manifest.id).set(.copied)
        } else {
            try changes.makeDirectory(equalTo: manifest)
            try adopt(work, as: manifest)
            try keepInodes(inGitIndexOf: manifest, over: work.lowers)
        }
        isEmptied = true
        return manifest.layerDescriptor
    }

    /// Returns the empty layer, which a step without changes adds so that every history entry has a layer.
    package func emptyLayer() throws -> LayerDescriptor { try DerivedSnapshots(in: self, chargedTo: .node).build([]) }
}

extension LayerManifest {
    var layerDescriptor: LayerDescriptor { LayerDescriptor(id: id, bytes: dataBytes) }
}

/// Creates and validates a manifest, converting the error to `SnapshotError`.
func layerManifest(_ entries: [LayerEntry]) throws(SnapshotError) -> LayerManifest {
    do throws(ManifestError) { return try LayerManifest(entries: entries) } catch { throw .manifest(error) }
}

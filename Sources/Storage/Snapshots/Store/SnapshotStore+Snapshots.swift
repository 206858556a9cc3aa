package import ClusterModel
internal import Files
internal import Glibc
internal import OCI
internal import Synchronization
internal import Transfer

extension SnapshotStore {
    /// Mounts a writable snapshot on top of `chain`.
    ///
    /// End it with `commit` or `discard`. With a running `stream` of the chain, its layers may be missing.
    /// `copiesLayers` waits for them, and avoids a metacopy mount.
    ///
    /// - Throws: `SnapshotError` if a layer is missing, the disk is full or the mount fails.
    package func prepare(
        over chain: LayerChain, from stream: StreamedChain? = nil, copiesLayers: Bool = false
    ) throws -> ActiveSnapshot {
        if let stream, !copiesLayers {
            // If that fails, the ordinary mount succeeds or has the same error.
            let work = try? stream.withMountPoint { path in
                let (lowers, pinned) = (try lowers(of: stream.manifests), stream.manifests.map(\.id))
                pinInAdvance(pinned)
                return try prepare(over: chain, pinned: pinned, from: stream) {
                    (
                        Lowers(paths: lowers.paths, mount: lowers.mount, streamed: path),
                        Self.rootEntry(of: stream.manifests)
                    )
                }
            }
            if let work { return work }
        }
        try stream?.waitForLayers()
        let stack = try DerivedSnapshots(in: self).stackable(chain)
        let pinned = chain.layers.map(\.id) + stack
        try pin(pinned)
        return try prepare(over: chain, pinned: pinned, from: nil) {
            let manifests = try stack.map(manifest)
            return (try lowers(of: manifests, copies: copiesLayers), Self.rootEntry(of: manifests))
        }
    }

    private func prepare(
        over chain: LayerChain, pinned: [Digest], from stream: StreamedChain?,
        _ content: () throws -> (Lowers, root: LayerEntry)
    ) throws -> ActiveSnapshot {
        let relative = "work/\(nextNumber())"
        let directory = root + "/" + relative
        do {
            let (writes, (lowers, rootEntry)) = (try PendingWrites(in: root, writeBack), try content())
            let monitor = try mount(lowers, in: relative, under: rootEntry, isWritable: true)
            return ActiveSnapshot(
                chain: chain, directory: directory, rootEntry: rootEntry, pinned: pinned, writes: writes,
                stream: stream, monitor: monitor)
        } catch {
            release(directory, pinned)
            throw error
        }
    }

    /// Discards a writable snapshot and its changes; it has no effect after `commit`.
    package func discard(_ work: ActiveSnapshot) {
        if work.close() { release(work.directory, work.pinned) }
    }

    /// Lower directories relative to `root`, uppermost first.
    private struct Lowers {
        var paths: [String]
        var mount: LayerMount
        /// The directory with the files that the store does not have yet.
        var streamed: String?
    }

    /// Creates a snapshot's directory, which is relative to `root`, and mounts an overlay at `merged` in it.
    ///
    /// - Returns: the monitor of its copy-ups, if it needs one.
    @discardableResult
    private func mount(
        _ lowers: Lowers, in relative: String, under rootEntry: LayerEntry, isWritable: Bool
    ) throws -> CopyUpMonitor? {
        let (directory, upper, hasMetacopy) = (root + "/" + relative, relative + "/upper", lowers.mount == .metacopy)
        for name in ["", "/upper", "/merged"] + (isWritable ? ["/work"] : []) { try makeDirectory(directory + name) }
        // The uppermost directory provides the root's metadata.
        try LayerMaterializer.setMetadata(ofRoot: directory + "/upper", to: rootEntry)
        var paths = lowers.paths
        // overlayfs requires a lower directory, and scratch has none.
        if hasMetacopy || paths.isEmpty {
            // The whiteout hides the store from the mount, but not from the redirects of the layers below it.
            let whiteout = root + "/mask/" + FileStore.name
            guard mknod(whiteout, S_IFCHR, 0) == 0 || errno == EEXIST else {
                throw SnapshotError.last("mknod c 0 0", whiteout)
            }
            paths = ["mask"] + paths + (hasMetacopy ? ["files", lowers.streamed].compactMap(\.self) : [])
        }
        try SnapshotError.converting(
            MountTable.mountOverlay(
                base: root, lowers: isWritable ? paths : [upper] + paths, upper: isWritable ? upper : nil,
                work: isWritable ? relative + "/work" : nil, target: relative + "/merged", links: relative + "/links",
                hasMetacopy: hasMetacopy, hasXino: lowers.streamed != nil))
        guard hasMetacopy, isWritable, mountMode == .automatic else { return nil }
        let monitor = try CopyUpMonitor.shared.get()
        try SnapshotError.converting(monitor.watch(directory + "/work"))
        return monitor
    }

    /// Returns the directories of pinned layers, which are given lowest first.
    private func lowers(of manifests: [LayerManifest], copies: Bool = false) throws -> Lowers {
        let mount = try copies ? .copy : mounting(of: manifests)
        return Lowers(
            paths: try manifests.reversed().map { try lowerDirectories.directory(of: $0, for: mount, in: self) },
            mount: mount)
    }

    func mounting(of manifests: [LayerManifest]) throws -> LayerMount {
        // A metacopy mount has up to three directories of its own.
        let fits = (1...Self.layersMax - 3).contains(manifests.count) && manifests.allSatisfy(\.allowsMetacopy)
        return fits ? try mounting().mount : .copy
    }

    /// Returns how this node mounts layers, and why; the first call tries a metacopy mount.
    ///
    /// - Throws: `SnapshotError.diskFull`.
    package func mounting() throws -> (mount: LayerMount, reason: String) {
        try chosenMount.withLock { chosen in
            if let chosen { return chosen }
            var result = (mount: LayerMount.copy, reason: "Linux allows no metacopy mounts in a user namespace")
            do {
                if UserNamespace.current == nil { result = try probeMetacopy() }
            } catch {
                if case SnapshotError.diskFull = error { throw error }
                result.reason = "a metacopy mount failed (\(error))"
            }
            chosen = result
            return result
        }
    }

    private func probeMetacopy() throws -> (mount: LayerMount, reason: String) {
        let (relative, text) = ("work/\(nextNumber())", Array("text".utf8))
        let directory = root + "/" + relative
        defer { release(directory, []) }
        for name in ["", "/metadata", "/data"] { try makeDirectory(directory + name) }
        try FileDescriptor.create(directory + "/data/content", content: text)
        let file = try FileDescriptor.create(directory + "/metadata/file", content: text.map { _ in 0 })
        for (name, value) in [(LayerAttributes.metacopyName, ""), (LayerAttributes.redirectName, "/content")] {
            try LayerAttributes.set(ExtendedAttribute(name: name, value: Array(value.utf8)), on: file, directory)
        }
        let lowers = [relative + "/metadata", relative + "/data"]
        try mount(Lowers(paths: lowers, mount: .metacopy), in: relative, under: Self.defaultRoot, isWritable: true)
        let path = directory + "/merged/file"
        guard try readFile(path) == text else {
            throw SnapshotError.unsupported(path: root, "overlayfs does not follow redirects")
        }
        guard mountMode == .automatic else { return (.metacopy, "--layer-mount is metacopy") }
        // The first call copies up the metadata, and the second the content.
        guard utimensat(AT_FDCWD, path, [.omit, timespec()], 0) == 0 else {
            throw SnapshotError.last("utimensat", path)
        }
        let keepsTime = try SnapshotError.converting(FileDescriptor.open(path, O_WRONLY)).status?.st_mtim.tv_sec == 0
        return keepsTime
            ? (.metacopy, "the kernel supports it") : (.copy, "metacopy changes modification times on this kernel")
    }

    /// Unmounts and removes a snapshot's directory as far as it exists, and unpins its layers.
    private func release(_ directory: String, _ pinned: [Digest]) {
        try? MountTable.unmount(directory + "/merged")
        // Files that cannot be removed, such as those of a lazily unmounted overlay, are removed at the next start.
        FileTree.remove(directory)
        unpin(pinned)
    }

    /// Returns a read-only snapshot of `chain`.
    ///
    /// - Throws: `SnapshotError` if a layer is missing, the disk is full or the mount fails.
    package func view(of chain: LayerChain) throws -> ViewSnapshot {
        let stack = try DerivedSnapshots(in: self).stackable(chain)
        let pinned = chain.layers.map(\.id) + stack
        try pin(pinned)
        let relative = "work/\(nextNumber())"
        let directory = root + "/" + relative
        do {
            let manifests = try stack.map(manifest)
            try mount(lowers(of: manifests), in: relative, under: Self.rootEntry(of: manifests), isWritable: false)
            return ViewSnapshot(path: directory + "/merged", chain: chain) { [self] in release(directory, pinned) }
        } catch {
            release(directory, pinned)
            throw error
        }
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
        try commit(work, knowing: copied, allowsRenamedDirectories: true)
    }

    /// Like `commit`, for the output of a program that can run again on copies of the layers.
    ///
    /// On copies, as with buildkitd, renaming a directory of the layers fails with `EXDEV`. Programs then copy it, and
    /// lose some of its owners, times and links.
    ///
    /// - Throws: `SnapshotError.needsCopies` if such a directory remains, unless metacopy mounts were configured.
    package func commitAsOnCopies(_ work: ActiveSnapshot) throws -> LayerDescriptor? {
        try commit(work, knowing: CopiedContents(), allowsRenamedDirectories: mountMode == .metacopy)
    }

    private func commit(
        _ work: ActiveSnapshot, knowing copied: CopiedContents, allowsRenamedDirectories: Bool
    ) throws -> LayerDescriptor? {
        precondition(work.close(), "a snapshot was committed twice or after it was discarded")
        // The data of a failed commit is removed synchronously, because the disk may be full.
        var isEmptied = false
        defer {
            if isEmptied { backgroundRemover.remove(work.directory) } else { FileTree.remove(work.directory) }
            unpin(work.pinned)
        }
        try SnapshotError.converting(MountTable.unmount(work.path))
        try work.stream?.waitForLayers()
        try work.checkCopyUps()
        let lowers = LayerStack(try work.chain.layers.map { try self.manifest(of: $0.id) }[...])
        let changes = try UpperDirectoryDiff(at: work.upperPath, over: lowers, knowing: copied, in: self) {
            try tree(of: work.chain)
        }
        if !allowsRenamedDirectories, let path = changes.renamedDirectory {
            throw SnapshotError.needsCopies("a directory of an earlier layer was renamed to \(display(path))")
        }
        var (entries, comparable) = (changes.entries, work.rootEntry)
        comparable.modified = changes.root.modified
        if comparable != changes.root { entries.append(changes.root) }
        isEmptied = entries.isEmpty
        guard !entries.isEmpty else { return nil }
        let manifest = try buildLayerManifest(entries)
        try seal(manifest, in: work.layer, new: changes.files, work.writes)
        isEmptied = true
        return manifest.layerDescriptor
    }

    /// Returns the empty layer, which a step without changes adds so that every history entry has a layer.
    package func emptyLayer() throws -> LayerDescriptor { try DerivedSnapshots(in: self).build([]) }
}

extension LayerManifest {
    /// overlayfs' default for `redirect_max`, without the leading slash.
    private static let redirectBytesMax = 255

    /// Whether a metacopy mount of the layer behaves like one of copies.
    ///
    /// A file with a longer path could not be renamed or linked there, and an entry with the store's name would take
    /// the redirects of other layers.
    fileprivate var allowsMetacopy: Bool {
        longestPathBytes <= Self.redirectBytesMax && entry(at: Array(FileStore.name.utf8)) == nil
    }

    var layerDescriptor: LayerDescriptor { LayerDescriptor(id: id, bytes: contentBytes) }
}

/// Creates and validates a manifest, converting the error to `SnapshotError`.
func layerManifest(_ entries: [LayerEntry]) throws(SnapshotError) -> LayerManifest {
    do throws(ManifestError) { return try LayerManifest(entries: entries) } catch { throw .manifest(error) }
}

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
    ///
    /// - Throws: `SnapshotError` if a layer is missing, the disk is full or the mount fails.
    package func prepare(over chain: LayerChain, from stream: StreamedChain? = nil) throws -> ActiveSnapshot {
        if let stream {
            // If that fails, the ordinary mount succeeds or has the same error.
            let work = try? stream.withMountPoint { path in
                let pinned = stream.manifests.map(\.id)
                pinInAdvance(pinned)
                return try prepare(over: chain, of: stream.manifests, pinned: pinned, from: (stream, path))
            }
            if let work { return work }
        }
        try stream?.waitForLayers()
        let stack = try DerivedSnapshots(in: self).stackable(chain)
        let pinned = chain.layers.map(\.id) + stack
        try pin(pinned)
        return try prepare(over: chain, of: stack.map(manifest), pinned: pinned, from: nil)
    }

    private func prepare(
        over chain: LayerChain, of manifests: @autoclosure () throws -> [LayerManifest], pinned: [Digest],
        from streamed: (chain: StreamedChain, path: String)?
    ) throws -> ActiveSnapshot {
        let relative = "work/\(nextNumber())"
        let directory = root + "/" + relative
        do {
            let (writes, manifests) = (try PendingWrites(in: root, writeBack), try manifests())
            let stacks = try mount(manifests, in: relative, streamed: streamed?.path, isWritable: true)
            return ActiveSnapshot(
                chain: chain, directory: directory, rootEntry: Self.rootEntry(of: manifests), pinned: pinned,
                writes: writes, stacks: stacks, stream: streamed?.chain)
        } catch {
            release(directory, pinned)
            throw error
        }
    }

    /// Discards a writable snapshot and its changes; it has no effect after `commit`.
    package func discard(_ work: ActiveSnapshot) {
        if work.close() { release(work.directory, work.pinned, work.stacks) }
    }

    /// Mounts pinned layers, which are given lowest first, and returns the stacks to release after the unmount.
    ///
    /// `streamed` is the directory with the files that the store does not have yet.
    private func mount(
        _ manifests: [LayerManifest], in relative: String, streamed: String? = nil, isWritable: Bool
    ) throws -> [LowerStack] {
        let count = try metacopyCount(of: manifests)
        var stacks: [LowerStack] = []
        do {
            if count > 0 {
                stacks = [try lowerDirectories.acquire(Array(manifests[..<count]), for: .metacopy, in: self)]
            }
            for manifest in manifests[count...] {
                stacks.append(try lowerDirectories.acquire([manifest], for: .copy, in: self))
            }
            let lowers = stacks.reversed().flatMap(\.directories).map {
                String(decoding: $0.utf8.dropFirst(root.utf8.count + 1), as: UTF8.self)
            }
            // overlayfs requires a lower directory, and scratch has none.
            try mountOverlay(
                of: lowers.isEmpty ? ["empty"] : lowers, data: count > 0 ? ["files", streamed].compactMap(\.self) : [],
                in: relative, under: Self.rootEntry(of: manifests), isWritable: isWritable)
        } catch {
            lowerDirectories.release(stacks)
            throw error
        }
        if count > 0 { lowerDirectories.watch("\(root)/\(relative)/merged", of: stacks[0]) }
        return stacks
    }

    /// Creates a snapshot's directory, and mounts an overlay at `merged` in it; all paths are relative to `root`.
    private func mountOverlay(
        of lowers: [String], data: [String], in relative: String, under rootEntry: LayerEntry, isWritable: Bool
    ) throws {
        let (directory, upper) = (root + "/" + relative, relative + "/upper")
        for name in ["", "/upper", "/merged"] + (isWritable ? ["/work"] : []) { try makeDirectory(directory + name) }
        // The uppermost directory provides the root's metadata.
        try LayerMaterializer.setMetadata(ofRoot: directory + "/upper", to: rootEntry)
        try SnapshotError.converting(
            MountTable.mountOverlay(
                base: root, lowers: isWritable ? lowers : [upper] + lowers, data: data, upper: isWritable ? upper : nil,
                work: isWritable ? relative + "/work" : nil, target: relative + "/merged", links: relative + "/links"))
    }

    /// The bytes that a mount copies at most for each entry of the metacopy layers below them.
    ///
    /// Making that entry for a second stack would take as long as copying 60 KiB.
    private static let copiedBytesPerEntry: Int64 = 512

    /// Returns how many of the lowest layers are mounted with metacopy files.
    ///
    /// Small layers on top are copied, so that concurrent steps on one base image can share its stack.
    func metacopyCount(of manifests: [LayerManifest]) throws -> Int {
        // A metacopy mount has up to three directories of its own.
        guard (1...Self.layersMax - 3).contains(manifests.count), try mounting().mount == .metacopy else { return 0 }
        var (count, entries, copied) = (1, Int64(manifests[0].entries.count), Int64(0))
        for (index, manifest) in manifests.enumerated().dropFirst() {
            copied += manifest.contentBytes + Int64(manifest.entries.count) * 4_096
            if copied > entries * Self.copiedBytesPerEntry || !contains(manifest.id) {
                (count, copied) = (index + 1, 0)
            }
            entries += Int64(manifest.entries.count)
        }
        return count
    }

    /// Returns how this node mounts layers, and why; the first call tries a metacopy mount.
    ///
    /// - Throws: `SnapshotError.diskFull`.
    package func mounting() throws -> (mount: LayerMount, reason: String) {
        try chosenMount.withLock { chosen in
            if let chosen { return chosen }
            var result = (mount: LayerMount.metacopy, reason: "the kernel supports it")
            do { try probeMetacopy() } catch {
                if case SnapshotError.diskFull = error { throw error }
                let isRecent = UserNamespace.hasKernel(6, 16)
                result = (.copy, isRecent ? "a metacopy mount failed (\(error))" : "metacopy needs Linux 6.16")
            }
            chosen = result
            return result
        }
    }

    private func probeMetacopy() throws {
        let (relative, text) = ("work/\(nextNumber())", Array("text".utf8))
        let directory = root + "/" + relative
        defer { release(directory, []) }
        for name in ["", "/metadata", "/data"] { try makeDirectory(directory + name) }
        try FileDescriptor.create(directory + "/data/content", content: text)
        let file = try FileDescriptor.create(directory + "/metadata/file", content: text.map { _ in 0 })
        for (name, value) in [(LayerAttributes.metacopyName, ""), (LayerAttributes.redirectName, "/content")] {
            try LayerAttributes.set(ExtendedAttribute(name: name, value: Array(value.utf8)), on: file, directory)
        }
        try mountOverlay(
            of: [relative + "/metadata"], data: [relative + "/data"], in: relative, under: Self.defaultRoot,
            isWritable: false)
        guard try readFile(directory + "/merged/file") == text else {
            throw SnapshotError.unsupported(path: root, "overlayfs does not follow redirects")
        }
        _ = try MountWatch(directory + "/merged")
    }

    /// Unmounts and removes a snapshot's directory as far as it exists, and releases its layers.
    private func release(_ directory: String, _ pinned: [Digest], _ stacks: [LowerStack] = []) {
        try? unmount(directory, stacks)
        // Files that cannot be removed, such as those of a lazily unmounted overlay, are removed at the next start.
        FileTree.remove(directory)
        unpin(pinned)
    }

    private func unmount(_ directory: String, _ stacks: [LowerStack]) throws(SnapshotError) {
        defer { lowerDirectories.release(stacks) }
        try SnapshotError.converting(MountTable.unmount(directory + "/merged"))
        // This detaches the copies of the mount that starting containers have inherited.
        if stacks.first?.mount == .metacopy { rmdir(directory + "/merged") }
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
            let stacks = try mount(stack.map(manifest), in: relative, isWritable: false)
            return ViewSnapshot(path: directory + "/merged", chain: chain) { [self] in
                release(directory, pinned, stacks)
            }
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
        precondition(work.close(), "a snapshot was committed twice or after it was discarded")
        // The data of a failed commit is removed synchronously, because the disk may be full.
        var isEmptied = false
        defer {
            if isEmptied { backgroundRemover.remove(work.directory) } else { FileTree.remove(work.directory) }
            unpin(work.pinned)
        }
        try unmount(work.directory, work.stacks)
        try work.stream?.waitForLayers()
        let lowers = LayerStack(try work.chain.layers.map { try self.manifest(of: $0.id) }[...])
        let changes = try UpperDirectoryDiff(at: work.upperPath, over: lowers, knowing: copied, in: self) {
            try tree(of: work.chain)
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
    var layerDescriptor: LayerDescriptor { LayerDescriptor(id: id, bytes: contentBytes) }
}

/// Creates and validates a manifest, converting the error to `SnapshotError`.
func layerManifest(_ entries: [LayerEntry]) throws(SnapshotError) -> LayerManifest {
    do throws(ManifestError) { return try LayerManifest(entries: entries) } catch { throw .manifest(error) }
}

package import ClusterModel
internal import Files
internal import Glibc
package import OCI
internal import Synchronization
internal import Tasks
internal import Transfer

/// The directories that overlayfs mounts.
extension SnapshotStore {
    /// Returns the directory of a pinned layer, which the caller must release; makes it if there is none.
    func unpack(_ manifest: LayerManifest) throws -> UnpackedLayer {
        let unpacked =
            try files.acquire(manifest.id)
            ?? unpacking.withLock(manifest.id) { try files.acquire(manifest.id) ?? materialize(manifest) }
        guard access(unpacked.root, F_OK) == 0 else {
            unpacked.release()
            throw SnapshotError.corruptLayer(manifest.id, "its directory is missing")
        }
        return unpacked
    }

    /// `trim` syncs the new directory; until then, a power failure costs the time to hash it.
    private func materialize(_ manifest: LayerManifest) throws -> UnpackedLayer {
        let (layer, quarantined) = (manifest.id, quarantineCount)
        let records = UnpackedLayer.files(of: manifest, in: files)
        let hasIndex = !manifest.entries.gitWorkTrees.isEmpty && !directory(of: layer).has(.copied)
        let unpacked = try UnpackedLayer(
            layer, files: records.compactMap(\.self), from: hasIndex ? .manifestWithGitIndex : .manifest,
            in: files.unpackedPath)
        durability.beginWrites(to: unpacked)
        do {
            try makeDirectory(unpacked.root)
            try LayerMaterializer(manifest: manifest, layer: layer, store: self, indexed: (unpacked, records))
                .make(in: unpacked.root)
        } catch {
            files.retire(unpacked)
            unpacked.release()
            // The disk may be full.
            try? collectFiles()
            throw error
        }
        unpacked.update { $0.isComplete = true }
        files.insert(unpacked)
        guard contains(layer), !hasQuarantined(anyOf: [layer], since: quarantined) else {
            files.retire(layer)
            unpacked.release()
            throw SnapshotError.corruptLayer(layer, "it was quarantined while it was mounted")
        }
        return unpacked
    }

    /// Durably stores a layer whose directory is the upper directory of `work`, which must equal the manifest.
    ///
    /// - Throws: `SnapshotError.corruptLayer` if the store has a damaged copy of the same layer.
    func adopt(_ work: ActiveSnapshot, as manifest: LayerManifest) throws {
        pinInAdvance([manifest.id])
        defer { unpin([manifest.id]) }
        try unpacking.withLock(manifest.id) {
            if contains(manifest.id) {
                work.account?.used(path(of: manifest.id))
                // Later layers may have recorded the inodes of that directory.
                if isUnpacked(manifest.id) { return try LayerVerifier(of: self).verify(manifest.id) }
            }
            let records = UnpackedLayer.files(of: manifest, in: files).compactMap(\.self)
            let unpacked = try UnpackedLayer(manifest.id, files: records, from: .step, in: files.unpackedPath)
            defer { unpacked.release() }
            do {
                guard rename(work.upperPath, unpacked.root) == 0 else {
                    throw SnapshotError.last("rename", work.upperPath)
                }
                try makeDirectory(work.layer.path)
                try work.layer.write(manifest)
                try ChunkIndexFile.write(ChunkTable(manifest), to: work.layer.chunksPath)
                try durability.sync(unpacked, in: files.unpackedPath, of: manifest, work)
            } catch {
                FileTree.remove(unpacked.path)
                throw error
            }
            unpacked.update { $0.isComplete = true }
            files.add(records, of: unpacked)
            files.insert(unpacked)
            do { try publish(work.layer, as: manifest, chargedTo: work.account) } catch {
                files.retire(manifest.id)
                throw error
            }
        }
        cache(manifest)
    }

    /// Whether two read-only views of a store have found the same directories, and none is being filled or emptied.
    package func hasSameDirectories(as other: SnapshotStore) -> Bool {
        let found = [self, other].map { store in
            store.files.layers.withLock { [Set($0.mountable.values.map(\.path)), Set($0.retired.map(\.path))] }
        }
        return found[0] == found[1] && (try? listDirectory(files.unpackedPath).count) ?? 0 == found[0].joined().count
    }

    // MARK: Git

    /// Keeps the inodes of the layers that have the files of a new layer's Git work trees.
    func keepInodes(inGitIndexOf manifest: LayerManifest, over lowers: [UnpackedLayer]) throws {
        let workTrees = manifest.entries.gitWorkTrees
        guard !workTrees.isEmpty else { return }
        for layer in try lowers.map({ try self.manifest(of: $0.layer) }) + [manifest]
        where workTrees.contains(where: { $0.isEmpty || layer.entry(at: $0) != nil }) {
            directory(of: layer.id).set(.inGitIndex)
        }
    }

    /// Returns the work trees of a mounted chain whose Git index a step has written for files with other inodes.
    package func restoredGitWorkTrees(in chain: LayerChain) throws -> [String] {
        try chain.layers.flatMap { layer -> [String] in
            guard layer.created != nil,
                files.layers.withLock({ $0.mountable[layer.id]?.origin }) == .manifestWithGitIndex
            else { return [] }
            let tree = try tree(of: chain)
            return try manifest(of: layer.id).entries.gitWorkTrees
                .filter { tree.node(at: $0 + "/.git/index".utf8)?.layer == layer.id }.map(display)
        }
    }

    /// Returns where the content of a layer's file is stored now; nil unless that is a regular file with content.
    ///
    /// Other layers may rely on the same file, and nothing may write to it.
    package func storedPath(of path: String, in layer: Digest) throws -> String? {
        guard let kind = try manifest(of: layer).entry(at: Array(path.utf8))?.kind, let key = files.key(of: kind) else {
            return nil
        }
        if let own = files.layers.withLock({ $0.mountable[layer] }) { return own.root + "/" + path }
        return try files.firstCopy(of: key) { ($0.place?.unpacked.root ?? files.path) + display($0.entry.path) }
    }
}

extension [LayerEntry] {
    /// The directories with a Git index among these entries, which may be that of a submodule or of a linked work tree.
    var gitWorkTrees: [[UInt8]] {
        let indexed = directories(with: "index")
        let heads = indexed.isEmpty ? [] : Set(directories(with: "HEAD"))
        let found = indexed.compactMap { directory -> [UInt8]? in
            let names = directory.split(separator: UInt8(ascii: "/"))
            if let dotGit = names.firstIndex(where: { $0.elementsEqual(".git".utf8) }) {
                return [UInt8](names[..<dotGit].joined(separator: "/".utf8))
            }
            // With --separate-git-dir or GIT_DIR, the work tree may be anywhere.
            return heads.contains(directory) ? [] : nil
        }
        return Set(found).sorted { $0.lexicographicallyPrecedes($1) }
    }

    private func directories(with name: String) -> [ArraySlice<UInt8>] {
        let suffix = [UInt8]("/\(name)".utf8)
        return filter { $0.path.last == suffix.last && $0.path.suffix(suffix.count) == suffix[...] }
            .map { $0.path.dropLast(suffix.count) }
    }
}

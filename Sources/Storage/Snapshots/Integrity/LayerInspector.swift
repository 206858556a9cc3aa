internal import Files
internal import Glibc
package import OCI
internal import Tasks
internal import Transfer

/// Finds all damage in stored layers, and quarantines damaged layers.
package struct LayerInspector: Sendable {
    private let store: SnapshotStore

    package init(of store: SnapshotStore) { self.store = store }

    /// Reads all content and metadata of a layer, and lists every difference from its manifest.
    ///
    /// - Throws: `SnapshotError` if the disk cannot be read.
    package func verify(_ layer: Digest) throws -> [LayerDamage] {
        try store.pin([layer])
        defer { store.unpin([layer]) }
        try store.waitForFiles(of: [layer])
        return try Self.damages(of: layer, in: store.directory(of: layer))
    }

    private static func damages(of layer: Digest, in directory: LayerDirectory) throws -> [LayerDamage] {
        guard let bytes = try directory.encodedManifest(of: layer), let manifest = try? LayerManifest(decoding: bytes)
        else { return [LayerDamage(layer: layer, path: [], kind: .manifest)] }
        var scanner = TreeScanner(form: .overlayUpper)
        try scanner.scan(FileDescriptor.directory(directory.contentPath))
        let hasRoot = manifest.entries.first?.path.isEmpty == true
        let found = scanner.entries.filter { hasRoot || !$0.path.isEmpty }
            .sorted { $0.path.lexicographicallyPrecedes($1.path) }
        var damages = scanner.sockets.map { LayerDamage(layer: layer, path: $0, kind: .unexpected) }
        var rest = found[...]
        for entry in manifest.entries {
            while let extra = rest.first, extra.path.lexicographicallyPrecedes(entry.path) {
                damages.append(LayerDamage(layer: layer, path: rest.removeFirst().path, kind: .unexpected))
            }
            let kind = rest.first?.path == entry.path ? Self.difference(entry, rest.removeFirst()) : .missing
            if let kind { damages.append(LayerDamage(layer: layer, path: entry.path, kind: kind)) }
        }
        return damages + rest.map { LayerDamage(layer: layer, path: $0.path, kind: .unexpected) }
    }

    private static func difference(_ expected: LayerEntry, _ found: LayerEntry) -> LayerDamage.Kind? {
        if expected == found { return nil }
        switch (expected.kind, found.kind) {
        case (.file(_, let content), .file(let size, let other)) where expected.kind != found.kind:
            return content.keepsHoles(in: other, size: size) ? .content : .hole
        case (.directory, .directory), (.file, .file), (.hardlink, .hardlink), (.symlink, .symlink),
            (.characterDevice, .characterDevice), (.blockDevice, .blockDevice), (.fifo, .fifo):
            return .metadata
        default: return .type
        }
    }

    // MARK: Repair

    /// Quarantines a damaged layer and keeps its intact parts, so that the next pull fetches only the rest.
    ///
    /// - Parameter damages: the result of `verify` for one layer; nothing happens if it is empty.
    /// - Throws: `.layerInUse` if the layer is pinned.
    package func quarantineUnpinned(_ damages: [LayerDamage]) throws {
        guard let layer = damages.first?.layer else { return }
        try moveOut(layer, evenIfInUse: false) { _ in damages }
    }

    /// Like `quarantineUnpinned`, but also while steps or transfers use the layer; the caller discards their results.
    ///
    /// - Throws: `SnapshotError` if the layer cannot be moved; `CancellationError`.
    package func quarantine(_ layer: Digest) async throws {
        let lock = store.partialPulls.locks.request(layer)
        defer { lock.release() }
        try await lock.wait()
        try await BlockingThread.run { try moveOut(layer, evenIfInUse: true) { try Self.damages(of: layer, in: $0) } }
    }

    private func moveOut(_ layer: Digest, evenIfInUse: Bool, damages: (LayerDirectory) throws -> [LayerDamage]) throws {
        // The staging area is cleared at startup, so a crash cannot leave a half-repaired layer for a pull to resume.
        let staging = LayerDirectory(path: store.stagingPath())
        defer { FileTree.remove(staging.path) }
        try store.moveOut(layer, to: staging.path, evenIfInUse: evenIfInUse)
        let kept = store.partialPulls.path(of: layer)
        FileTree.remove(kept)
        // If the manifest is damaged or the rest cannot be salvaged, the next pull fetches the whole layer.
        try? salvage(layer, damages(staging), from: staging, to: kept)
    }

    private func salvage(
        _ layer: Digest, _ damages: [LayerDamage], from staging: LayerDirectory, to kept: String
    ) throws {
        guard let bytes = try staging.encodedManifest(of: layer) else { return }
        let manifest = try LayerManifest(decoding: bytes)
        let content = try FileDescriptor.directory(staging.contentPath)
        for damage in damages { try Self.removeDamaged(damage, manifest, in: content) }
        try makeDirectory(kept)
        guard rename(staging.path, kept + "/layer") == 0 else { throw SnapshotError.last("rename", kept + "/layer") }
    }

    /// Removes damage that a resumed pull would miss, since it only verifies chunks and sets the listed metadata.
    private static func removeDamaged(
        _ damage: LayerDamage, _ manifest: LayerManifest, in content: FileDescriptor
    ) throws {
        if damage.kind == .missing { return }
        // The path may have been removed with its unexpected parent.
        guard let target = try? content.entry(beneath: damage.path) else { return }
        if damage.kind == .content || damage.kind == .metadata, let entry = manifest.entry(at: damage.path) {
            switch entry.kind {
            // A repair in place would hide the damage of other layers that share the file, and of results built on them.
            case .file where ((try? target.status())?.st_nlink ?? 0) > 1: break
            case .file, .directory: return try removeUnexpectedAttributes(of: entry, at: target)
            // Other types are cheap to recreate.
            default: break
            }
        }
        try SnapshotError.converting(
            FileTree.remove(target.name.cString, in: target.directory, shown: display(damage.path)))
    }

    private static func removeUnexpectedAttributes(of entry: LayerEntry, at target: DirectoryEntry) throws {
        var listed = Set(entry.attributes.map(\.name))
        if entry.kind == .directory(isOpaque: true) { listed.insert(LayerAttributes.opaque.name) }
        for attribute in try LayerAttributes.read(target) where !listed.contains(attribute.name) {
            try LayerAttributes.remove(attribute.name, at: target)
        }
    }
}

extension ChunkedContent {
    /// Whether every hole of this content is also a hole in `other`, up to that file's `size`.
    fileprivate func keepsHoles(in other: ChunkedContent, size: Int64) -> Bool {
        let found = other.holes
        var index = 0
        for hole in holes where hole.lowerBound < size {
            let end = min(hole.upperBound, size)
            while index < found.count, found[index].upperBound < end { index += 1 }
            guard index < found.count, found[index].lowerBound <= hole.lowerBound else { return false }
        }
        return true
    }

    /// The ranges of zeros, in order.
    private var holes: [Range<Int64>] {
        var holes: [Range<Int64>] = []
        var offset: Int64 = 0
        for piece in pieces {
            if piece.digest == nil { holes.append(offset..<offset + piece.length) }
            offset += piece.length
        }
        return holes
    }
}

/// A difference between a stored layer and its manifest.
package struct LayerDamage: Sendable, Hashable, CustomStringConvertible {
    package enum Kind: String, Sendable {
        case manifest = "its manifest is missing or corrupt"
        case missing = "it is missing"
        case unexpected = "it does not belong to the layer"
        /// Distinct from `content`, because a resumed pull verifies only chunks, not holes.
        case hole = "it has nonzero bytes in a hole"
        case content = "its content differs"
        case type = "its type or its hard links differ"
        case metadata = "its owner, mode, time, target, device number or attributes differ"
    }

    package let layer: Digest
    /// Relative to the layer's root; empty for the root itself and for the manifest.
    package let path: [UInt8]
    package let kind: Kind

    package var description: String { "layer \(layer): \(display(path)): \(kind.rawValue)" }
}

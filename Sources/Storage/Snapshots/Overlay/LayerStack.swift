internal import Transfer

/// The manifests of a chain, lowest first, for path lookups and for comparison with a layer on top.
struct LayerStack {
    private let layers: ArraySlice<LayerManifest>

    init(_ layers: ArraySlice<LayerManifest>) { self.layers = layers }

    var isEmpty: Bool { layers.isEmpty }

    /// Returns the visible entry at `path`, if any.
    ///
    /// A hard link is resolved to its file.
    func entry(at path: [UInt8]) -> LayerEntry? {
        for layer in layers.reversed() {
            if var entry = layer.entry(at: path) {
                if let target = entry.linkTarget, let file = layer.entry(at: target) { entry.kind = file.kind }
                return entry.isWhiteout ? nil : entry
            }
            var parent = split(path).parent
            while !parent.isEmpty {
                if let entry = layer.entry(at: parent), entry.kind != .directory(isOpaque: false) { return nil }
                parent = split(parent).parent
            }
        }
        return nil
    }

    /// Returns those of the visible `paths` whose files have several names.
    func hardLinks(among paths: [[UInt8]]) -> [[UInt8]] {
        Dictionary(grouping: paths) { path in layers.last { $0.entry(at: path) != nil } }.flatMap { layer, paths in
            let targets = Set(layer?.entries.compactMap(\.linkTarget) ?? [])
            return paths.filter { targets.contains($0) || layer?.entry(at: $0)?.linkTarget != nil }
        }
    }

    /// Returns the indices of the empty directories in `manifest` that differ from the lower layers only in their time.
    ///
    /// Identical directories are not included: they come from an independent tree that was merged over this one.
    func touchedDirectories(of manifest: LayerManifest) -> Set<Int> {
        var children: [ArraySlice<UInt8>: Int] = [:]
        var touched: Set<Int> = []
        // In reverse order, children precede their parents.
        for (index, entry) in manifest.entries.enumerated().reversed() where !entry.path.isEmpty {
            if entry.isDirectory, children[entry.path[...], default: 0] == 0,
                var below = self.entry(at: entry.path), below.isDirectory, below.modified != entry.modified
            {
                below.modified = entry.modified
                below.kind = entry.kind
                if below == entry {
                    touched.insert(index)
                    continue
                }
            }
            children[split(entry.path).parent, default: 0] += 1
        }
        return touched
    }

    /// Returns the indices of the whiteouts in `manifest` whose directory exists in no lower layer.
    func strayWhiteouts(of manifest: LayerManifest) -> Set<Int> {
        var stray: Set<Int> = []
        var known: [ArraySlice<UInt8>: Bool] = [:]
        for index in manifest.deletions where manifest.entries[index].isWhiteout {
            let parent = split(manifest.entries[index].path).parent
            // The root is always merged, at least with the empty or the upper directory.
            if parent.isEmpty { continue }
            let isMerged = known[parent] ?? (entry(at: [UInt8](parent))?.isDirectory == true)
            known[parent] = isMerged
            if !isMerged { stray.insert(index) }
        }
        return stray
    }
}

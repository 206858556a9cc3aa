internal import Transfer

/// The layers of a tree, lowest first: what they show at a path, and what another layer on top changes of it.
struct LayerStack {
    private let layers: ArraySlice<LayerManifest>

    init(_ layers: ArraySlice<LayerManifest>) { self.layers = layers }

    var isEmpty: Bool { layers.isEmpty }

    /// What the layers show at `path`; nil when nothing.
    ///
    /// Another name of a file is shown as that file.
    func entry(at path: [UInt8]) -> LayerEntry? {
        for layer in layers.reversed() {
            if var entry = layer.entry(at: path) {
                if case .hardlink(let target) = entry.kind, let file = layer.entry(at: target) {
                    entry.kind = file.kind
                }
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

    /// Indices of directories in `manifest` with nothing in them that differ from what is below in their time alone.
    ///
    /// Those that are quite equal come from a tree of their own, which was merged over this one.
    func touchedDirectories(of manifest: LayerManifest) -> Set<Int> {
        guard !layers.isEmpty else { return [] }
        var children: [ArraySlice<UInt8>: Int] = [:]
        var touched: Set<Int> = []
        // Backwards, children come before their parents.
        for (index, entry) in manifest.entries.enumerated().reversed() where !entry.path.isEmpty {
            if entry.isDirectory, children[entry.path[...], default: 0] == 0,
                var below = self.entry(at: entry.path), below.isDirectory, below.modified != entry.modified
            {
                (below.modified, below.kind) = (entry.modified, entry.kind)
                if below == entry {
                    touched.insert(index)
                    continue
                }
            }
            children[split(entry.path).parent, default: 0] += 1
        }
        return touched
    }

    /// Indices of whiteouts in `manifest` whose directory is in no layer below.
    func strayWhiteouts(of manifest: LayerManifest) -> Set<Int> {
        var stray: Set<Int> = []
        var known: [ArraySlice<UInt8>: Bool] = [:]
        for index in manifest.deletions where manifest.entries[index].isWhiteout {
            let parent = split(manifest.entries[index].path).parent
            // The root is merged with the empty directory or the upper one at least.
            if parent.isEmpty { continue }
            let isMerged = known[parent] ?? (entry(at: [UInt8](parent))?.isDirectory == true)
            known[parent] = isMerged
            if !isMerged { stray.insert(index) }
        }
        return stray
    }
}

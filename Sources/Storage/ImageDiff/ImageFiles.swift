/// The files that an image's layers give together, and those that later layers hide.
package struct ImageFiles: Sendable {
    typealias Path = LayerFiles.Path

    /// A file that a container sees.
    struct Visible: Sendable {
        /// For a hard link, its target.
        let file: LayerFiles.File
        let layer: Int
        /// Zero for all but the first name of a file, so that hard links count once.
        var bytes: Int64
    }

    /// A file of which a later layer has deleted or replaced every name.
    struct Hidden: Sendable {
        let path: Path
        let bytes: Int64
        let layer: Int
        let laterLayer: Int
        let isReplaced: Bool
    }

    /// The name of the step of each layer.
    let steps: [String]
    private(set) var visible: [Path: Visible] = [:]
    private(set) var hidden: [Hidden] = []
    /// For each path, the lowest layer so far that has or deletes it, and the lowest that hides its contents.
    private var written: [Path: (layer: Int, isWhiteout: Bool)] = [:]
    private var emptied: [Path: Int] = [:]

    /// Combines layers, lowest first, in one pass from the top.
    package init(_ layers: [LayerFiles], steps: [String]) {
        self.steps = steps
        visible.reserveCapacity(layers.reduce(0) { $0 + $1.files.count })
        for (index, layer) in layers.enumerated().reversed() {
            add(layer, at: index)
            guard index > 0 else { break }
            for path in layer.whiteouts { written[path] = (index, true) }
            for path in layer.whiteouts + layer.opaqueDirectories { emptied[path] = index }
            for (path, file) in layer.files {
                written[path] = (index, false)
                if !file.isDirectory { emptied[path] = index }
            }
        }
        written = [:]
        emptied = [:]
    }

    private mutating func add(_ layer: LayerFiles, at index: Int) {
        var coveredBy: [Path: Int?] = [:]
        var links: [Path: [Path]] = [:]
        var lost: [Hidden] = []
        for (path, file) in layer.files where path.whiteoutName == nil {
            var cover: Int?
            if !emptied.isEmpty, let parent = path.parent {
                cover = coveredBy[parent] ?? sequence(first: parent, next: \.parent).compactMap { emptied[$0] }.min()
                coveredBy[parent] = .some(cover)
            }
            let writer: (layer: Int, isWhiteout: Bool)? = written[path]
            if let later = [cover, writer?.layer].compactMap(\.self).min() {
                let isReplaced: Bool = writer?.layer == later && writer?.isWhiteout == false
                if file.size > 0 {
                    lost.append(
                        Hidden(path: path, bytes: file.size, layer: index, laterLayer: later, isReplaced: isReplaced))
                }
            } else if file.isHardLink {
                links[Path(cleaning: file.target), default: []].append(path)
                visible[path] = Visible(file: layer.files[Path(cleaning: file.target)] ?? file, layer: index, bytes: 0)
            } else {
                visible[path] = Visible(file: file, layer: index, bytes: file.size)
            }
        }
        for (target, names) in links {
            let isVisible: Bool = visible[target]?.layer == index
            if isVisible { visible[target]?.bytes = 0 }
            if let first = (isVisible ? names + [target] : names).min() {
                visible[first]?.bytes = layer.files[target]?.size ?? 0
            }
        }
        hidden += lost.filter { links[$0.path] == nil }
    }
}

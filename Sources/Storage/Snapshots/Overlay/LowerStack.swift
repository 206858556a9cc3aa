internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// The directories of consecutive layers, with all visible files in the lowest one.
///
/// With `metacopy=off`, overlayfs follows redirects to the store only from its lowest directory. So `push` moves a
/// layer's entries there, and leaves only its whiteouts and the directories that it shares with lower layers. A new
/// directory moves with one rename, whatever it contains. Nothing is deleted, so link counts stay, and `pop` can
/// reverse the moves. A stack of copies has one layer.
///
/// Below `path`, `<n>` is the directory of a layer, `<n>.layer` its `Layer`, and `<n>.hidden/<m>` has what it has
/// replaced in directory `m`. Every entry keeps its path within these directories. After an error, delete the stack.
struct LowerStack: Sendable {
    struct Layer: Sendable {
        let id: Digest
        /// What its directory counts as in the cache, in bytes.
        let cost: Int64
        /// The estimated disk usage of its directory with metacopy files.
        let metadataBytes: Int64
        /// The entries that were moved to the lowest directory, without their descendants.
        var moved: Set<ArraySlice<UInt8>> = []
    }

    private(set) var path: String
    let mount: LayerMount
    /// Lowest first.
    private(set) var layers: [Layer] = []

    var cost: Int64 { layers.reduce(0) { $0 + $1.cost } }

    /// The directories to mount, uppermost first.
    var directories: [String] { layers.indices.reversed().map { "\(path)/\($0)" } }

    /// Creates a stack of one layer at `path`; `make` creates the layer's directory at the path that it gets.
    init(at path: String, of layer: Layer, for mount: LayerMount, make: (String) throws -> Void) throws {
        (self.path, self.mount) = (path, mount)
        try makeDirectory(path)
        try make(path + "/0")
        try append(layer)
    }

    /// Reads the stack that an earlier process has left.
    init?(reading path: String, for mount: LayerMount) {
        (self.path, self.mount) = (path, mount)
        while access("\(path)/\(layers.count)", F_OK) == 0 {
            let fields = (try? readFile("\(path)/\(layers.count).layer"))?.split(separator: 0) ?? []
            let head = fields.prefix(3).map { String(decoding: $0, as: UTF8.self) }
            guard head.count == 3, let id = Digest(hex: head[0]), let cost = Int64(head[1]), let bytes = Int64(head[2])
            else { return nil }
            layers.append(Layer(id: id, cost: cost, metadataBytes: bytes, moved: Set(fields.dropFirst(3))))
            if mount == .copy { return }
        }
        if layers.isEmpty || access("\(path)/\(layers.count).layer", F_OK) == 0 { return nil }
    }

    private mutating func append(_ layer: Layer) throws {
        let head = [layer.id.hex, "\(layer.cost)", "\(layer.metadataBytes)"].map { ArraySlice($0.utf8) }
        try FileDescriptor.create("\(path)/\(layers.count).layer", content: (head + layer.moved).flatMap { $0 + [0] })
        layers.append(layer)
    }

    mutating func rename(to target: String) throws {
        try Self.rename(path, to: target)
        path = target
    }

    /// Keeps the directory's time, because some file systems count its new `..` as a modification.
    private static func rename(_ source: String, to target: String) throws {
        guard let time = stat.of(source)?.st_mtim, Glibc.rename(source, target) == 0,
            utimensat(AT_FDCWD, target, [.omit, time], 0) == 0
        else { throw SnapshotError.last("rename", source) }
    }

    /// Takes the only layer of `other`; `manifests` begins with those of this stack, followed by that layer's.
    mutating func push(_ other: LowerStack, manifests: [LayerManifest]) throws {
        let (level, below) = (layers.count, LayerStack(manifests[..<layers.count]))
        var (layer, shared) = (other.layers[0], [[]] as Set<ArraySlice<UInt8>>)
        for entry in manifests[level].entries
        where !entry.path.isEmpty && !entry.isWhiteout && shared.contains(split(entry.path).parent) {
            if entry.kind == .directory(isOpaque: false), below.entry(at: entry.path)?.isDirectory == true {
                shared.insert(entry.path[...])
            } else {
                layer.moved.insert(entry.path[...])
            }
        }
        try Self.rename(other.path + "/0", to: "\(path)/\(level)")
        for lower in layers.indices {
            let replaced = lower == 0 ? layer.moved : layer.moved.filter { manifests[lower].entry(at: $0) != nil }
            try move(replaced, from: "\(lower)", to: "\(level).hidden/\(lower)", makesParents: true)
        }
        try moveAll(layer.moved, from: level, to: 0)
        try append(layer)
    }

    /// Reverses the last `push`, and returns its layer as a new stack at `target`.
    mutating func pop(to target: String) throws -> LowerStack {
        var layer = layers.removeLast()
        let (level, moved) = (layers.count, exchange(&layer.moved, with: []))
        let hidden = "\(path)/\(level).hidden"
        try moveAll(moved, from: 0, to: level)
        for lower in try Self.unlessMissing(listDirectory(hidden)) ?? [] {
            try move(moved, from: "\(level).hidden/\(lower)", to: lower)
        }
        for obsolete in [hidden, "\(path)/\(level).layer"] {
            if let failure = FileTree.remove(obsolete) { throw SnapshotError(failure) }
        }
        return try LowerStack(at: target, of: layer, for: mount) { try Self.rename("\(path)/\(level)", to: $0) }
    }

    /// Returns the directory, relative to `path`, that now has an entry of the layer at `level`.
    func directory(containing entry: [UInt8], at level: Int) -> String {
        guard layers.count > 1 else { return "0" }
        let ancestors = entry.indices.filter { entry[$0] == UInt8(ascii: "/") }.map { entry[..<$0] } + [entry[...]]
        func moves(_ layer: Layer) -> Bool { ancestors.contains(where: layer.moved.contains) }
        let visible = moves(layers[level]) ? 0 : level
        return layers[(level + 1)...].firstIndex(where: moves).map { "\($0).hidden/\(visible)" } ?? "\(visible)"
    }

    private static func unlessMissing<Value>(_ value: @autoclosure () throws -> Value) throws -> Value? {
        do { return try value() } catch SnapshotError.system(_, _, ENOENT) { return nil }
    }

    private func moveAll(_ entries: Set<ArraySlice<UInt8>>, from source: Int, to target: Int) throws {
        guard try move(entries, from: "\(source)", to: "\(target)") == entries.count else {
            throw SnapshotError.failed("rename", "\(path)/\(source)", code: ENOENT)
        }
    }

    /// Moves those of `entries` that exist between two directories of the stack, and keeps all modification times.
    ///
    /// - Returns: their number.
    @discardableResult
    private func move(
        _ entries: Set<ArraySlice<UInt8>>, from source: String, to target: String, makesParents: Bool = false
    ) throws -> Int {
        guard !entries.isEmpty else { return 0 }
        var count = 0
        let sourceRoot = try FileDescriptor.directory("\(path)/\(source)")
        for (parent, children) in Dictionary(grouping: entries, by: { split($0).parent }) {
            guard let from = try Self.unlessMissing(sourceRoot.directory(beneath: parent)) else { continue }
            let found = try children.compactMap { child in
                let entry = DirectoryEntry(directory: from, name: split(child).name, path: Array(child))
                return try Self.unlessMissing((name: entry.name.cString, status: entry.status()))
            }
            count += found.count
            guard !found.isEmpty else { continue }
            let to = try open(parent, in: target, isMade: makesParents)
            let times = [from, to].compactMap { directory in directory.status.map { (directory, $0.st_mtim) } }
            for (name, status) in found {
                guard try SnapshotError.converting(from.move(name, to: name, in: to, shown: display(parent))) else {
                    throw SnapshotError.failed("rename", display(parent), code: EEXIST)
                }
                guard status.fileType != S_IFDIR || utimensat(to.number, name, [.omit, status.st_mtim], 0) == 0 else {
                    throw SnapshotError.last("utimensat", display(parent))
                }
            }
            for (directory, time) in times where futimens(directory.number, [.omit, time]) != 0 {
                throw SnapshotError.last("futimens", display(parent))
            }
        }
        return count
    }

    private func open(_ parent: ArraySlice<UInt8>, in directory: String, isMade: Bool) throws -> FileDescriptor {
        guard isMade else { return try FileDescriptor.directory("\(path)/\(directory)").directory(beneath: parent) }
        let names = [ArraySlice(directory.utf8), parent].flatMap { $0.split(separator: UInt8(ascii: "/")) }
        return try names.reduce(FileDescriptor.directory(path)) { above, name in
            try above.entry(beneath: Array(name)).perform("mkdirat") {
                mkdirat($0, $1, 0o700) == 0 || errno == EEXIST ? 0 : -1
            }
            return try above.directory(beneath: name)
        }
    }
}

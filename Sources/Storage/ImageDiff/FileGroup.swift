/// Files with the same fate that are summed by directory, or one large file.
package struct FileGroup: Sendable, Hashable {
    /// What has happened to the files.
    package enum Change: String, Sendable { case added, removed, changed, deleted, replaced }

    /// What the files of a group have in common.
    package struct Origin: Sendable, Hashable {
        package var change: Change
        package var step: String
        /// The step that has deleted or replaced them.
        package var laterStep: String = ""
    }

    typealias File = (path: LayerFiles.Path, bytes: Int64)

    /// A part with at least this fraction of the bytes of its origin gets a group of its own.
    private static let parts: Int64 = 10

    package let origin: Origin
    /// A file, or a directory with a trailing slash; it excludes the files of other groups.
    package let path: String
    package let files: Int
    package let bytes: Int64

    /// Sums the files of each origin; the largest group comes first.
    ///
    /// With `byName`, no group has several names of the directory that has all files of its origin.
    static func groups(of files: [Origin: [File]], byName: Bool = false) -> [FileGroup] {
        files.flatMap { origin, files -> [FileGroup] in
            let total: Int64 = files.reduce(0) { $0 + abs($1.bytes) }
            let large: Int64 = max(1, (total + parts - 1) / parts)
            let sorted: ArraySlice<File> = files.sorted { $0.path < $1.path }[...]
            return (byName ? children(of: sorted) : [sorted]).flatMap { split($0, large: large, origin) }
        }.sorted {
            (-abs($0.bytes), -$0.files, $0.path, $0.origin.step) < (-abs($1.bytes), -$1.files, $1.path, $1.origin.step)
        }
    }

    private static func split(_ files: ArraySlice<File>, large: Int64, _ origin: Origin) -> [FileGroup] {
        var (groups, rest): ([FileGroup], [File]) = ([], [])
        for child in files.count > 1 ? children(of: files) : [] {
            if child.reduce(0, { $0 + abs($1.bytes) }) >= large {
                groups += split(child, large: large, origin)
            } else {
                rest += child
            }
        }
        if files.count == 1 { rest += files }
        guard !rest.isEmpty else { return groups }
        let path: String =
            rest.count == 1 ? rest[0].path.description : String(decoding: directory(of: rest[...]), as: UTF8.self)
        return groups + [
            FileGroup(origin: origin, path: path, files: rest.count, bytes: rest.reduce(0) { $0 + $1.bytes })
        ]
    }

    /// Returns the deepest directory that has all the sorted files, with a trailing slash.
    static func directory(of files: ArraySlice<File>) -> ArraySlice<UInt8> {
        guard let first = files.first?.path.bytes, let last = files.last?.path.bytes else { return [] }
        let common: Int = zip(first, last).prefix { $0 == $1 }.count
        return first[...(first.prefix(common).lastIndex(of: UInt8(ascii: "/")) ?? 0)]
    }

    /// Splits sorted files by the name that follows their `directory`.
    static func children(of files: ArraySlice<File>) -> [ArraySlice<File>] {
        let start: Int = directory(of: files).count
        var (children, rest): ([ArraySlice<File>], ArraySlice<File>) = ([], files)
        while let path = rest.first?.path.bytes {
            let slash: Int? = path[start...].firstIndex(of: UInt8(ascii: "/"))
            let child: ArraySlice<File> =
                slash.map { end in rest.prefix { $0.path.bytes.starts(with: path[...end]) } } ?? rest.prefix(1)
            children.append(child)
            rest = rest.dropFirst(child.count)
        }
        return children
    }
}

package import Transfer

/// The files that a step wrote with the same path and content as in its previous run.
package struct RepeatedOutput: Sendable {
    /// The directories in which tools keep what they can use again, and check it by content.
    private static let cacheNames: [[UInt8]] = [
        ".cache/go-build", "go/pkg/mod", ".npm", ".cache/pip", ".cache/uv", ".cargo/registry", ".m2/repository",
        ".gradle/caches",
    ].map { Array("/\($0)/".utf8) }
    /// A cache directory with less than this fraction of the repeated bytes is not worth a mount.
    private static let parts: Int64 = 10

    package let bytes: Int64
    package let files: Int
    /// The deepest directory with more than half of the bytes; nil without any.
    package let directory: String?
    package let cacheDirectories: [String]

    package init(_ layer: LayerManifest, after previous: LayerManifest) {
        var repeated: [FileGroup.File] = []
        var next: Int = 0
        for entry in layer.entries where !entry.isDirectory && !entry.isWhiteout {
            guard previous.entry(at: entry.path, trying: &next)?.kind == entry.kind else { continue }
            let size: Int64 = if case .file(let size, _) = entry.kind { size } else { 0 }
            repeated.append((LayerFiles.Path([UInt8(ascii: "/")] + entry.path), size))
        }
        let total: Int64 = repeated.reduce(0) { $0 + $1.bytes }
        var most: ArraySlice<FileGroup.File> = repeated[...]
        while most.count > 1,
            let child = FileGroup.children(of: most).first(where: { $0.reduce(0) { $0 + $1.bytes } > total / 2 })
        {
            most = child
        }
        var caches: [ArraySlice<UInt8>: Int64] = [:]
        for (path, bytes) in repeated {
            if let cache = Self.cacheDirectory(of: path.bytes) { caches[cache, default: 0] += bytes }
        }
        func text(_ path: ArraySlice<UInt8>) -> String {
            String(decoding: path.count > 1 ? path.dropLast() : path, as: UTF8.self)
        }
        bytes = total
        files = repeated.count
        directory = total > 0 ? text(FileGroup.directory(of: most)) : nil
        cacheDirectories = caches.filter { $0.value > total / Self.parts }.keys.map(text).sorted()
    }

    /// Returns the path up to the end of its first cache directory, with the slash.
    private static func cacheDirectory(of path: [UInt8]) -> ArraySlice<UInt8>? {
        for start in path.indices where path[start] == UInt8(ascii: "/") {
            if let name = cacheNames.first(where: { path[start...].starts(with: $0) }) {
                return path[..<(start + name.count)]
            }
        }
        return nil
    }
}

extension LayerManifest {
    /// The number of its entries that are neither directories nor whiteouts.
    package var fileCount: Int { entries.count { !$0.isDirectory && !$0.isWhiteout } }
}

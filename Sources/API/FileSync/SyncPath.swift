internal import GoFormats

/// Rules for the paths of a list of entries: relative, clean, in component order.
package enum SyncPath {
    /// Linux: PATH_MAX without the final zero.
    package static let bytesMax = 4_095
    /// Linux: NAME_MAX.
    package static let componentBytesMax = 255

    /// Whether `left` comes before `right` when `/` sorts below every other byte.
    package static func precedes(_ left: String, _ right: String) -> Bool {
        var (left, right): (String, String) = (left, right)
        return left.withUTF8 { left in
            right.withUTF8 { right in left.lexicographicallyPrecedes(right) { rank($0) < rank($1) } }
        }
    }

    private static func rank(_ byte: UInt8) -> Int { byte == UInt8(ascii: "/") ? -1 : Int(byte) }

    /// Throws unless `path` is relative, clean and short enough.
    package static func validate(_ path: String) throws(FileSyncError) {
        guard !path.isEmpty, path.utf8.count <= bytesMax else {
            throw .protocolViolation("a path has \(path.utf8.count) bytes, not 1 to \(bytesMax)")
        }
        // As a `Character`, a slash would merge with a combining mark after it.
        var text: String = path
        let isClean: Bool = text.withUTF8 { bytes in
            var start: Int = 0
            for end in 0...bytes.count where end == bytes.count || bytes[end] == UInt8(ascii: "/") {
                // This is true of "", "." and "..".
                let isDots: Bool = end - start <= 2 && bytes[start..<end].allSatisfy { $0 == UInt8(ascii: ".") }
                guard !isDots, end - start <= componentBytesMax else { return false }
                start = end + 1
            }
            return !bytes.contains(0)
        }
        guard isClean else { throw .protocolViolation("path \"\(path)\" is not a clean relative path") }
    }

    /// The directory part (empty for the root) and the last component.
    package static func split(_ path: String) -> (parent: String, name: String) {
        guard let slash = path.utf8.lastIndex(of: UInt8(ascii: "/")) else { return ("", path) }
        return (String(path[..<slash]), String(path[path.utf8.index(after: slash)...]))
    }

    package static func join(_ parent: String, _ name: String) -> String {
        parent.isEmpty ? name : parent + "/" + name
    }

    /// Returns the path without `.`, `..` and empty components; empty for the root.
    ///
    /// A `..` at the root has no effect.
    package static func confined(_ path: String) -> String {
        GoPath.components(GoPath.rooted(path)).joined(separator: "/")
    }
}

/// Lexical operations on slash-separated paths, like Go's `path` package.
package enum GoPath {
    /// Splits a path at each slash, and omits empty components.
    ///
    /// As a `Character`, a slash would merge with an adjacent combining mark, and hide a `..` from its reader.
    package static func components(_ path: String) -> [String] {
        path.utf8.split(separator: UInt8(ascii: "/")).map { String(decoding: $0, as: UTF8.self) }
    }

    /// Whether the path starts with a slash, also one before a combining mark.
    package static func isAbsolute(_ path: String) -> Bool { path.utf8.first == UInt8(ascii: "/") }

    /// Returns the shortest equivalent path, like `path.Clean`.
    package static func clean(_ path: String) -> String {
        let isAbsolute = Self.isAbsolute(path)
        var parts: [String] = []
        for part in components(path) where part != "." {
            if part == "..", let last = parts.last, last != ".." {
                parts.removeLast()
            } else if part != ".." || !isAbsolute {
                parts.append(part)
            }
        }
        let joined = parts.joined(separator: "/")
        return isAbsolute ? "/" + joined : joined.isEmpty ? "." : joined
    }

    /// Resolves a relative path against `directory`, and cleans the result.
    package static func resolve(_ path: String, in directory: String) -> String {
        clean(isAbsolute(path) ? path : directory + "/" + path)
    }

    /// Returns the clean absolute path, like `path.Join("/", path)`.
    package static func rooted(_ path: String) -> String { clean("/" + path) }

    /// Returns the last component, like `path.Base`: `/` for the root and `.` for the empty path.
    package static func base(_ path: String) -> String {
        components(path).last ?? (path.isEmpty ? "." : "/")
    }
}

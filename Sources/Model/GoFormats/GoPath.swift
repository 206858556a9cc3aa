/// Lexical operations on slash-separated paths, like Go's `path` package.
package enum GoPath {
    /// Returns the shortest equivalent path, like `path.Clean`.
    package static func clean(_ path: String) -> String {
        let isAbsolute = path.hasPrefix("/")
        var parts: [Substring] = []
        for part in path.split(separator: "/") where part != "." {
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
        clean(path.hasPrefix("/") ? path : directory + "/" + path)
    }

    /// Returns the clean absolute path, like `path.Join("/", path)`.
    package static func rooted(_ path: String) -> String { clean("/" + path) }

    /// Returns the last component, like `path.Base`: `/` for the root and `.` for the empty path.
    package static func base(_ path: String) -> String {
        guard let last = path.split(separator: "/").last else { return path.isEmpty ? "." : "/" }
        return String(last)
    }
}

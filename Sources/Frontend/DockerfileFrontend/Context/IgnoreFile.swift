internal import GoFormats

/// Parses `.dockerignore` into exclude patterns.
enum IgnoreFile {
    /// Returns one clean, relative pattern per line.
    ///
    /// `#` in the first column starts a comment, and `!` negates.
    ///
    /// Throws if the file is too large, or a pattern is not UTF-8.
    static func patterns(_ bytes: [UInt8], named name: String) throws(DockerfileError) -> [String] {
        guard bytes.count <= DockerfileLimits.ignoreFileBytesMax else {
            throw DockerfileError(
                .limitExceeded,
                "\(name) has \(bytes.count) bytes, at most \(DockerfileLimits.ignoreFileBytesMax) are allowed")
        }
        let lines: [Substring]
        do { lines = try TextFile.lines(of: bytes, named: name) } catch { throw DockerfileError(error) }
        var result: [String] = []
        for (index, line) in lines.enumerated() where !line.hasPrefix("#") {
            var pattern = line.trimmed
            guard !pattern.isEmpty else { continue }
            // A name in Latin-1 would not match the file that it means.
            guard !pattern.unicodeScalars.contains("\u{FFFD}") else {
                throw DockerfileError(
                    .unreadableFile, "\(name):\(index + 1): the pattern is not valid UTF-8; save the file as UTF-8")
            }
            let isNegated = pattern.hasPrefix("!")
            if isNegated { pattern = pattern.dropFirst().trimmed }
            guard !pattern.isEmpty else {
                throw DockerfileError(
                    .invalidAttribute, "\(name):\(index + 1): illegal exclusion pattern: \"!\"; name a path after it")
            }
            var cleaned = GoPath.clean(String(pattern))
            if cleaned != "/", GoPath.isAbsolute(cleaned) { cleaned.unicodeScalars.removeFirst() }
            result.append((isNegated ? "!" : "") + cleaned)
        }
        return result
    }
}

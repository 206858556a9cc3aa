internal import GoFormats
internal import OCI

/// Parses `.dockerignore` into exclude patterns.
enum IgnoreFile {
    /// Returns one clean, relative pattern per line.
    ///
    /// `#` in the first column starts a comment, and `!` negates.
    ///
    /// Throws if the file is too large.
    static func patterns(_ bytes: [UInt8]) throws(DockerfileError) -> [String] {
        guard bytes.count <= DockerfileLimits.ignoreFileBytesMax else {
            throw DockerfileError(
                .limitExceeded,
                "the ignore file has \(bytes.count) bytes, at most \(DockerfileLimits.ignoreFileBytesMax) are allowed")
        }
        let hasBOM = bytes.starts(with: [0xEF, 0xBB, 0xBF])
        let text = String(decoding: hasBOM ? bytes[3...] : bytes[...], as: UTF8.self)
        var result: [String] = []
        for line in text.lines where !line.hasPrefix("#") {
            var pattern = line.trimmed
            guard !pattern.isEmpty else { continue }
            let isNegated = pattern.hasPrefix("!")
            if isNegated { pattern = pattern.dropFirst().trimmed }
            guard !pattern.isEmpty else {
                throw DockerfileError(.invalidAttribute, "the ignore file has an illegal exclusion pattern: \"!\"")
            }
            var cleaned = GoPath.clean(String(pattern))
            if cleaned.count > 1, cleaned.hasPrefix("/") { cleaned.removeFirst() }
            result.append((isNegated ? "!" : "") + cleaned)
        }
        return result
    }
}

internal import Glibc

/// A directory that persists between builds, with the usage data that `du` and `prune` need.
///
/// The data is stored in extended attributes of the directory, or of a separate file.
package struct PersistentDirectory: Sendable {
    package struct Usage: Sendable, Hashable {
        /// Unix time in seconds.
        package var created: Int64
        /// Unix time in seconds.
        package var lastUsed: Int64
        package var uses: Int64
        /// A description of the directory's purpose.
        package var text: String
    }

    private static let attribute = UserNamespace.attributePrefix + "use"
    private static let scopeAttribute = UserNamespace.attributePrefix + "scope"
    private static let textBytesMax = 512

    package let path: String
    /// The directory or file that has the attributes.
    package let attributesPath: String

    package init(path: String, attributesPath: String? = nil) {
        self.path = path
        self.attributesPath = attributesPath ?? path
    }

    /// Records a use at `now`, in Unix seconds; does nothing on a file system without extended attributes.
    package func recordUse(_ text: String, at now: Int64) {
        TreeDiskUsage.invalidate(attributesPath)
        let known = stored
        let kept = String(decoding: text.utf8.prefix(Self.textBytesMax), as: UTF8.self)
        let line = "\(known?.created ?? now) \(now) \((known?.uses ?? 0) + 1) \(kept)"
        try? ExtendedAttributes.set(Self.attribute, to: Array(line.utf8), at: attributesPath, shown: path)
    }

    /// The path of the cache scope that owns the directory; empty for the root scope.
    ///
    /// It serves accounting only. Access follows from the directory's name.
    package var scopePath: String {
        let bytes = try? ExtendedAttributes.value(of: Self.scopeAttribute, at: attributesPath, shown: path)
        return String(decoding: bytes ?? [], as: UTF8.self)
    }

    /// Records the owner; a directory of the root scope gets no attribute.
    package func setScope(path scope: String) {
        guard !scope.isEmpty else { return }
        try? ExtendedAttributes.set(Self.scopeAttribute, to: Array(scope.utf8), at: attributesPath, shown: path)
    }

    private var stored: Usage? {
        let bytes = (try? ExtendedAttributes.value(of: Self.attribute, at: attributesPath, shown: path)) ?? []
        let parts = String(decoding: bytes, as: UTF8.self).split(separator: " ", maxSplits: 3).map(String.init)
        // Earlier versions let the steps of a rootless node write this attribute.
        let numbers = parts.prefix(3).compactMap { UInt32($0) }.map { Int64($0) }
        guard numbers.count == 3 else { return nil }
        return Usage(created: numbers[0], lastUsed: numbers[1], uses: numbers[2], text: parts.count > 3 ? parts[3] : "")
    }

    /// The recorded usage, or the directory's file times if none was recorded; nil if it does not exist.
    package var usage: Usage? {
        if let stored { return stored }
        guard let status = stat.of(path) else { return nil }
        // A step can give its cache mount any modification time.
        let (changed, written) = (Int64(status.st_ctim.tv_sec), Int64(status.st_mtim.tv_sec))
        return Usage(created: min(changed, max(0, written)), lastUsed: changed, uses: 0, text: "")
    }

    /// Returns the disk usage; the result is cached until the next use unless `isInUse`.
    package func diskUsage(isInUse: Bool) -> TreeDiskUsage {
        isInUse ? TreeDiskUsage(of: path) : TreeDiskUsage.cached(path, storedAt: attributesPath)
    }
}

internal import Files

/// Selects the extended attributes that are copied with a file.
enum CopiedAttributes {
    /// Attributes that overlayfs, security modules and the node manage themselves.
    private static let skipped = ["trusted.overlay.", "security.selinux", "user.overlay.", "trusted.peerbuild."]

    /// Returns whether an attribute belongs to the file rather than to its file system.
    static func isCopied(_ name: String) -> Bool { !skipped.contains(where: name.hasPrefix) }

    /// Returns the attributes to copy from `path`, skipping any that are removed concurrently.
    static func of(_ path: [CChar], shown: String) -> [(name: String, value: [UInt8])] {
        let names = (try? ExtendedAttributes.names(at: path, shown: shown)) ?? []
        return names.compactMap { raw in
            let name = String(nulTerminated: raw)
            guard isCopied(name), let value = try? ExtendedAttributes.value(of: raw, at: path, shown: shown) else {
                return nil
            }
            return (name, value)
        }
    }
}

internal import Files

/// Translates between the names of extended attributes in layers and on the disk, so that all nodes make the same layers.
///
/// At a rootless node overlayfs has its marks in `user.overlay.*`. It shows `user.overlay.overlay.X` on the disk as
/// `user.overlay.X` (overlayfs.rst, "Nesting overlayfs mounts"), so an image's own attribute is never taken for a mark.
struct AttributeNames {
    static let current = AttributeNames(isRootless: UserNamespace.current != nil)

    private static let userMarks = Array("user.overlay.".utf8)
    /// Beginnings of names; the first that fits counts.
    ///
    /// A note that a step has copied from a cache mount counts as a mark, which no layer keeps.
    private static let prefixes: [(name: [UInt8], stored: [UInt8])] = [
        ("trusted.peerbuild.", "user.overlay.peerbuild."),
        ("trusted.overlay.copied-note.", "user.overlay.overlay.peerbuild."),
        ("user.overlay.", "user.overlay.overlay."), ("trusted.overlay.", "user.overlay."),
    ].map { (pair: (String, String)) in (Array(pair.0.utf8), Array(pair.1.utf8)) }

    let isRootless: Bool

    /// Whether a layer's attribute looks right only through overlayfs.
    func isEscaped(_ name: [UInt8]) -> Bool { isRootless && name.starts(with: Self.userMarks) }

    func stored(_ name: [UInt8]) -> [UInt8] {
        guard isRootless, let pair = Self.prefixes.first(where: { name.starts(with: $0.name) }) else { return name }
        return pair.stored + name.dropFirst(pair.name.count)
    }

    func name(stored: [UInt8]) -> [UInt8] {
        guard isRootless, let pair = Self.prefixes.first(where: { stored.starts(with: $0.stored) }) else {
            return stored
        }
        return pair.name + stored.dropFirst(pair.stored.count)
    }
}

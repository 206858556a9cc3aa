internal import Files

/// Maps extended attribute names between layers and the disk, so that rootful and rootless nodes make identical layers.
///
/// Rootless overlayfs keeps its markers in `user.overlay.*`. It presents `user.overlay.overlay.X` on disk as
/// `user.overlay.X` (overlayfs.rst, "Nesting overlayfs mounts"), so an image's own attribute is never mistaken for a
/// marker.
struct AttributeNames {
    static let current = AttributeNames(isRootless: UserNamespace.current != nil)

    private static let userMarks = Array("user.overlay.".utf8)
    /// The name prefixes; the first match applies.
    ///
    /// A PeerBuild attribute that a step copied from a cache mount maps to an overlayfs marker, which layers drop.
    private static let prefixes: [(name: [UInt8], stored: [UInt8])] = [
        ("trusted.peerbuild.", "user.overlay.peerbuild."),
        ("trusted.overlay.copied-note.", "user.overlay.overlay.peerbuild."),
        ("user.overlay.", "user.overlay.overlay."), ("trusted.overlay.", "user.overlay."),
    ].map { (pair: (String, String)) in (Array(pair.0.utf8), Array(pair.1.utf8)) }

    let isRootless: Bool

    /// Whether the attribute is stored under an escaped name, so that only overlayfs shows it correctly.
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

internal import Files
internal import Glibc
internal import Transfer

/// Accesses the extended attributes of an entry by their names in layers, without following symbolic links.
enum LayerAttributes {
    /// overlayfs' marker of an opaque directory.
    static let opaque = ExtendedAttribute(name: Array("trusted.overlay.opaque".utf8), value: [UInt8(ascii: "y")])

    /// The name of overlayfs' marker of a file that was copied up, unless it had several names.
    static let origin = Array("trusted.overlay.origin".utf8)

    /// The markers that overlayfs reads only in an upper directory; removing one would change its file's ctime.
    static let upperOnlyNames = ["origin", "impure", "uuid", "protattr"].map { Array("trusted.overlay.\($0)".utf8) }

    /// Reads all attributes, unsorted; empty if the file system does not support them.
    static func read(_ entry: DirectoryEntry) throws(SnapshotError) -> [ExtendedAttribute] {
        // The path is only valid while the directory is open.
        defer { withExtendedLifetime(entry) {} }
        let text = entry.procPath.cString
        var attributes: [ExtendedAttribute] = []
        do throws(SystemError) {
            for name in try ExtendedAttributes.names(at: text, shown: display(entry.path)) {
                // Skip an attribute that was removed meanwhile.
                guard let value = try ExtendedAttributes.value(of: name, at: text, shown: display(entry.path)) else {
                    continue
                }
                let stored = name.dropLast().map { UInt8(bitPattern: $0) }
                attributes.append(ExtendedAttribute(name: AttributeNames.current.name(stored: stored), value: value))
            }
        } catch {
            throw SnapshotError(error)
        }
        return attributes
    }

    static func set(_ attribute: ExtendedAttribute, at entry: DirectoryEntry) throws(SnapshotError) {
        defer { withExtendedLifetime(entry) {} }
        let name = try stored(attribute.name, display(entry.path)).cString
        try SnapshotError.converting(
            ExtendedAttributes.set(name, to: attribute.value, at: entry.procPath.cString, shown: display(entry.path)))
    }

    static func remove(_ name: [UInt8], at entry: DirectoryEntry) throws(SnapshotError) {
        defer { withExtendedLifetime(entry) {} }
        let stored = AttributeNames.current.stored(name).cString
        try SnapshotError.converting(
            ExtendedAttributes.remove(stored, at: entry.procPath.cString, shown: display(entry.path)))
    }

    /// Sets an attribute of an open file.
    static func set(
        _ attribute: ExtendedAttribute, on file: FileDescriptor, _ shown: @autoclosure () -> String
    ) throws(SnapshotError) {
        let name = try stored(attribute.name, shown()).cString
        try SnapshotError.converting(ExtendedAttributes.set(name, to: attribute.value, on: file, shown: shown()))
    }

    /// Returns the name on disk; throws if overlayfs would not show the attribute to steps.
    private static func stored(_ name: [UInt8], _ shown: @autoclosure () -> String) throws(SnapshotError) -> [UInt8] {
        guard !AttributeNames.current.isEscaped(name) || UserNamespace.hasKernel(6, 7) else {
            throw .failed("setxattr", shown(), code: EPERM)
        }
        return AttributeNames.current.stored(name)
    }
}

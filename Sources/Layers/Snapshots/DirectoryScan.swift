package import ClusterModel
internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// All that a directory holds, as the manifest of a layer; `SnapshotStore.copyIn` makes that layer.
///
/// Times, owners, attributes, hard links and whiteouts count, also those of the directory itself. Sockets are left out.
package struct DirectoryScan: Sendable {
    /// The node's own notes on a directory begin like this, and are no part of its content.
    private static let notePrefix = Array("trusted.peerbuild.".utf8)

    let path: String
    let manifest: LayerManifest
    /// Give them to the next scan of the same directory, which then reads only files that have changed.
    package let digests: FileDigests

    /// The layer that has the same content.
    package var layer: LayerDescriptor { LayerDescriptor(id: manifest.id, bytes: manifest.contentBytes) }
    /// Names in the directory, and the directory itself.
    package var entries: Int { manifest.entries.count }

    /// Reads a directory to which nobody writes; the limits are checked before any file is read.
    ///
    /// - Throws: `SnapshotError.unsupported` beyond a limit, once `isStopped`, and for a file that no layer can hold.
    package init(
        of path: String, known: FileDigests, bytesMax: Int64 = .max, entriesMax: Int = .max,
        isStopped: @escaping @Sendable () -> Bool
    ) throws {
        var scanner = TreeScanner(form: .exact)
        scanner.known = known
        var (bytesLeft, entriesLeft) = (bytesMax, entriesMax)
        scanner.objection = { entry in
            entriesLeft -= 1
            if case .file(let size, _) = entry.kind { bytesLeft -= size }
            if bytesLeft < 0 { return "with it the directory has more than \(bytesMax) bytes" }
            if entriesLeft <= 0 { return "with it the directory has more than \(entriesMax) names" }
            return isStopped() ? "the work was stopped" : nil
        }
        try scanner.scan(FileDescriptor.directory(path))
        var entries = scanner.entries
        entries[entries.count - 1].attributes.removeAll { $0.name.starts(with: Self.notePrefix) }
        self.path = path
        manifest = try layerManifest(entries)
        digests = scanner.digests
    }
}

internal import Files
internal import Glibc
internal import OCI
package import Transfer

/// All that the directory of a cache mount holds, as a manifest, and where the content of its files can be read.
///
/// Times, owners, attributes, hard links and whiteouts count, also those of the directory itself. Sockets are left out.
package struct DirectoryScan: Sendable {
    /// The node's own notes on a directory begin like this, and are no part of its content.
    private static let attributePrefix = Array("trusted.peerbuild.".utf8)
    /// Scans of a directory in use until two in a row are equal, and so show the tree as it was at one instant.
    private static let passesMax = 4

    /// The tree that was found.
    package let manifest: LayerManifest
    /// Give them to the next scan of the same directory, which then reads only files that have changed.
    package let digests: FileDigests
    /// The device and inode numbers of its regular files.
    package let inodes: Set<SIMD2<UInt64>>
    let files: FileLocations

    /// Reads a directory; the limits are checked before any file is read.
    ///
    /// If steps may write to it meanwhile, `spool` names an empty directory that gets a copy of each file that is not
    /// `known`. Files that vanish during such a scan are left out.
    /// - Throws: `SnapshotError.unsupported` beyond a limit, once `isStopped`, and for a file that no layer can hold.
    package init(
        of path: String, known: FileDigests, spool: String? = nil, bytesMax: Int64 = .max, entriesMax: Int = .max,
        isStopped: @escaping @Sendable () -> Bool
    ) throws {
        var (known, files, inodes) = (known, FileLocations(), Set<SIMD2<UInt64>>())
        var last: LayerManifest?
        for pass in 1...(spool == nil ? 1 : Self.passesMax) {
            var scanner = TreeScanner(form: .exact)
            (scanner.known, scanner.spool) = (known, spool.map { "\($0)/\(pass)" })
            scanner.filter = { path, _ in path != MountReplica.indexName }
            scanner.rejectionReason = Self.rejectionReason(bytesMax: bytesMax, entriesMax: entriesMax, isStopped)
            try scanner.scan(FileDescriptor.directory(path))
            var entries = scanner.entries
            entries[entries.count - 1].attributes.removeAll { $0.name.starts(with: Self.attributePrefix) }
            let manifest = try layerManifest(entries)
            if spool == nil { files.add(manifest, at: path) } else { files.add(scanner.spooled) }
            (known, inodes) = (scanner.settledDigests, scanner.digests.inodes)
            guard manifest != last else { break }
            last = manifest
        }
        guard let last else { preconditionFailure("\(path) was not scanned") }
        (manifest, digests, self.files, self.inodes) = (last, known, files, inodes)
    }

    private static func rejectionReason(
        bytesMax: Int64, entriesMax: Int, _ isStopped: @escaping @Sendable () -> Bool
    ) -> (LayerEntry) -> String? {
        var (bytesLeft, entriesLeft) = (bytesMax, entriesMax)
        return { entry in
            entriesLeft -= 1
            if case .file(let size, _) = entry.kind { bytesLeft -= size }
            if bytesLeft < 0 { return "the directory exceeds the limit of \(bytesMax) bytes" }
            if entriesLeft <= 0 { return "the directory exceeds the limit of \(entriesMax) entries" }
            return isStopped() ? "the operation was cancelled" : nil
        }
    }
}

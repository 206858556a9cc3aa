package import ClusterModel
internal import Glibc
internal import Transfer

/// The known content of files copied from layers into an active snapshot, so that the commit need not hash them again.
///
/// The owner must record every regular file that is written in that snapshot, or discard this value.
package struct CopiedContents: Sendable {
    /// A copied regular file.
    ///
    /// Paths are relative to the root and contain no symbolic links.
    package struct Copy: Sendable {
        package let source: [UInt8]
        package let target: [UInt8]
        /// The size of the source.
        package let size: Int64

        package init(source: [UInt8], target: [UInt8], size: Int64) {
            (self.source, self.target, self.size) = (source, target, size)
        }
    }

    /// Directories that the commit has to fill; nothing may modify the snapshot after this is set.
    package var deferred: DirectoryCopy?
    private var files: [[UInt8]: (size: Int64, content: ChunkedContent)] = [:]

    package init() {}

    /// Records the files of one copy from `chain` in creation order; the caller must have pinned its layers.
    ///
    /// The copies keep the digests of their sources, so a copy of a damaged file is detected as damaged too.
    ///
    /// - Throws: `SnapshotError` if a manifest cannot be read; `.corruptLayer` if a source has the wrong size.
    package mutating func add(_ copies: [Copy], from chain: LayerChain, in store: SnapshotStore) throws {
        let tree = try store.tree(of: chain)
        for copy in copies {
            guard let node = tree.node(at: copy.source), case .file(let size, let content) = node.kind,
                let layer = node.layer
            else {
                files[copy.target] = nil
                continue
            }
            guard size == copy.size else {
                throw SnapshotError.corruptLayer(layer, "\(display(copy.source)) has \(copy.size) bytes, not \(size)")
            }
            files[copy.target] = (size, content)
        }
    }

    func content(at path: [UInt8], size: Int64) -> ChunkedContent? {
        files[path].flatMap { $0.size == size ? $0.content : nil }
    }
}

package import ClusterModel
internal import Glibc
internal import Transfer

/// Contents of files that were copied from layers into a work snapshot: its commit does not read and hash them again.
///
/// Its owner has to tell it of every regular file that gets content in that snapshot, or drop it.
package struct CopiedContents: Sendable {
    /// A regular file that a copy has made; paths lead from the root through directories only, without a leading slash.
    package struct Copy: Sendable {
        package let source: [UInt8]
        package let target: [UInt8]
        /// Bytes of the source.
        package let size: Int64

        package init(source: [UInt8], target: [UInt8], size: Int64) {
            (self.source, self.target, self.size) = (source, target, size)
        }
    }

    private var files: [[UInt8]: (size: Int64, content: ChunkedContent)] = [:]

    package init() {}

    /// Notes the files of one copy from `chain`, whose layers the caller holds, in the order in which they were made.
    ///
    /// The copies keep the digests of their sources, so a copy of a damaged file is detected as damaged too.
    ///
    /// - Throws: `SnapshotError` when a manifest cannot be read, `.corruptLayer` when a source has the wrong size.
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

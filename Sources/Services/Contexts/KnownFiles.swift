internal import Interfaces
internal import OCI
internal import Transfer

/// Finds the content of a client's files in earlier layers, so that the client need not send them.
///
/// Neither a digest nor metadata proves that a client has a file, so only layers of its own scope may be searched, and
/// never the whole store.
struct KnownFiles: Sendable {
    /// A smaller transfer is not worth the search for a checkout.
    private static let transferBytesMin: Int64 = 1 << 20
    /// The number of bytes that cost about as much as the transfer of one empty file.
    private static let fileCostBytes: Int64 = 4 << 10

    private struct File {
        let index: Int
        let path: [UInt8]
        let size: Int64
        let digest: Digest
    }

    /// The content of files by their indices in the list.
    private(set) var found: [Int: LayerEntry.Kind] = [:]
    /// The files whose digest is known, but whose content was not found.
    private var missing: [File] = []

    /// Takes the digests that the client lists, or else those of the files that are unchanged since `lastSync`.
    ///
    /// That must be the last sync of the same source at any node. BuildKit has one directory per source, and so compares
    /// with that sync; an older one would hide a change that BuildKit finds.
    init(_ entries: [LayerEntry], _ listed: [ListedEntry], lastSync: LayerManifest?) {
        var next: Int = 0
        for (index, var entry) in entries.enumerated() {
            guard case .file(let size, var digest) = listed[index].kind else { continue }
            if digest == nil, let old = lastSync?.entry(at: entry.path, trying: &next),
                case .file(size, let content) = old.kind
            {
                entry.kind = old.kind
                if entry == old { digest = content.digest }
            }
            if let digest { missing.append(File(index: index, path: entry.path, size: size, digest: digest)) }
        }
    }

    /// Takes the content that a layer has at the same paths.
    mutating func search(_ layer: LayerManifest) {
        var next: Int = 0
        found.reserveCapacity(found.count + missing.count)
        missing = missing.filter { file in
            guard let kind = layer.entry(at: file.path, trying: &next)?.kind, case .file(file.size, let content) = kind,
                content.digest == file.digest
            else { return true }
            found[file.index] = kind
            return false
        }
    }

    /// The size of the missing files, each up to `limit`; nil if the client can send them quickly.
    func missingBytes(limit: Int64) -> Int64? {
        let cost = missing.reduce(0) { $0 + min($1.size, Self.transferBytesMin) + Self.fileCostBytes }
        return cost < Self.transferBytesMin ? nil : missing.reduce(0) { $0 + min($1.size, limit) }
    }
}

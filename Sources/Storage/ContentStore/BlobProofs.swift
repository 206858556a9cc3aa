internal import Files
internal import Foundation
internal import Glibc
package import OCI
internal import Synchronization
internal import Tasks

/// A fact that a node has verified by reading a blob, in the form of a hash.
package struct BlobProof: Hashable, Sendable {
    package let digest: Digest

    package init(digest: Digest) { self.digest = digest }

    private init(_ fields: String...) { digest = Digest.of(fields.map { "\($0.utf8.count):\($0)" }.joined().utf8) }

    /// `supplier` has sent all bytes of the blob.
    package static func supplied(_ blob: Digest, by supplier: String) -> BlobProof {
        BlobProof("supplied", "\(blob)", supplier)
    }

    /// The blob has this digest when it is decompressed.
    package static func diffID(_ diffID: Digest, of blob: Digest) -> BlobProof {
        BlobProof("diffID", "\(blob)", "\(diffID)")
    }

    /// `supplier` has sent all blobs of the part of an image that `selection` names, and their diff IDs are correct.
    package static func image(_ root: Digest, selection: String, by supplier: String) -> BlobProof {
        BlobProof("image", "\(root)", selection, supplier)
    }
}

/// The proofs that a node has.
///
/// Those of untrusted builds have a table of their own, so that they cannot displace the others. Both count for all builds.
package final class BlobProofs: Sendable {
    private let trusted: ProofTable
    private let untrusted: ProofTable

    /// Reads the proofs in the files whose names start with `path`; the default size is 1 MiB for each of the four.
    package init(path: String, generationMax: Int = 1 << 15) {
        trusted = ProofTable(path: path, generationMax: generationMax)
        untrusted = ProofTable(path: path + ".untrusted", generationMax: generationMax)
    }

    /// Looks a proof up for the current work's account.
    package func contains(_ proof: BlobProof) -> Bool {
        contains(proof, isUntrusted: DiskWrite.account?.isUntrusted == true)
    }

    /// Looks a proof up for a build on any node; what a trusted one uses moves into the trusted table.
    package func contains(_ proof: BlobProof, isUntrusted: Bool) -> Bool {
        if trusted.contains(proof) { return true }
        guard untrusted.contains(proof) else { return false }
        insert(proof, isUntrusted: isUntrusted)
        return true
    }

    /// Adds a proof to the table of the current work's account.
    package func insert(_ proof: BlobProof) { insert(proof, isUntrusted: DiskWrite.account?.isUntrusted == true) }

    /// Adds a proof that a build on any node has verified.
    package func insert(_ proof: BlobProof, isUntrusted: Bool) { (isUntrusted ? untrusted : trusted).insert(proof) }
}

/// A set of proofs, bounded by keeping two generations.
///
/// Each generation is a file of hashes. A proof that is used moves to the current generation, and the previous one is
/// dropped when that is full. A lost or damaged entry grants nothing and costs one download, so writes are not synced.
private final class ProofTable: Sendable {
    private struct Generations {
        var current: Set<BlobProof>
        var previous: Set<BlobProof>
    }

    private let path: String
    private let generationMax: Int
    private let generations: Mutex<Generations>

    /// Reads the proofs in the files `path` and `path.old`.
    init(path: String, generationMax: Int) {
        self.path = path
        self.generationMax = generationMax
        generations = Mutex(Generations(current: Self.read(path), previous: Self.read(path + ".old")))
    }

    private static func read(_ path: String) -> Set<BlobProof> {
        let bytes = [UInt8](FileManager.default.contents(atPath: path) ?? Data())
        let end = bytes.count - bytes.count % Digest.byteCount
        // An interrupted write would misalign all later entries.
        if end < bytes.count { _ = truncate(path, off_t(end)) }
        let starts = stride(from: 0, to: end, by: Digest.byteCount)
        return Set(starts.compactMap { Digest(bytes: Array(bytes[$0..<$0 + Digest.byteCount])) }.map(BlobProof.init))
    }

    func contains(_ proof: BlobProof) -> Bool {
        generations.withLock {
            if $0.previous.contains(proof) { insert(proof, into: &$0) }
            return $0.current.contains(proof)
        }
    }

    func insert(_ proof: BlobProof) { generations.withLock { insert(proof, into: &$0) } }

    private func insert(_ proof: BlobProof, into generations: inout Generations) {
        guard !generations.current.contains(proof) else { return }
        if generations.current.count >= generationMax {
            generations = Generations(current: [], previous: generations.current)
            _ = rename(path, path + ".old")
        }
        generations.current.insert(proof)
        guard let file = try? FileDescriptor.open(path, O_WRONLY | O_CREAT | O_APPEND, mode: 0o600) else { return }
        proof.digest.bytes.withUnsafeBytes { try? file.writeAll($0, name: path) }
    }
}

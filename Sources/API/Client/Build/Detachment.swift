internal import Foundation
internal import GRPCCore
internal import LLB
internal import OCI
internal import Protos
internal import SwiftProtobuf
internal import Synchronization

/// Lets the user edit files while a detached build runs.
///
/// The node reads all of the client's directories and layouts before it runs any step. After a failover, the new
/// coordinator has to read them again. It gets them only if they are unchanged, so that it never builds other contents
/// than those submitted.
package final class Detachment: Sendable {
    private let release: Mutex<(@Sendable (String) async -> Void)?>
    /// Hashes of the file lists that were sent, by the directory's name and patterns.
    private let lists = Mutex<[[[String]]: Int]>([:])

    /// `release` is called once, with the build's reference, when the first coordinator has the client's files.
    package init(release: @escaping @Sendable (_ reference: String) async -> Void) { self.release = Mutex(release) }

    func contextUploaded(by reference: String) async { await release.withLock { $0.take() }?(reference) }

    /// Returns a separate definition for each source of the result that is read from the client's disk.
    static func sources(of result: Moby_Buildkit_V1_Frontend_Result) throws -> [Pb_Definition] {
        let attested = result.attestations.values.flatMap { $0.attestation.map(\.ref) }
        var sources: [String: Pb_Definition] = [:]
        let references = [result.ref] + result.refs.refs.values + attested
        guard references.allSatisfy({ $0.id.isEmpty || $0.hasDef }) else {
            throw RPCError(
                code: .unknown,
                message: "the build's graph is too large to find its local sources; build without --detach")
        }
        for graph in references.map(\.def) {
            for bytes in graph.def {
                let identifier = try Pb_Op(serializedBytes: bytes).source.identifier
                guard identifier.hasPrefix("local://") || identifier.hasPrefix("oci-layout://") else { continue }
                let digest = Digest.of(bytes).description
                let end = Pb_Op.with { $0.inputs = [.with { $0.digest = digest }] }
                sources[digest] = try .with {
                    $0.def = [bytes, try end.serializedBytes()]
                    $0.metadata[digest] = graph.metadata[digest]
                }
            }
        }
        return Array(sources.values)
    }

    /// Returns a check for the outgoing packets of one directory transfer.
    ///
    /// `request` has its name and patterns.
    ///
    /// The check throws at the end of a file list that differs from an earlier one for the same request.
    func check(of directory: String, request: [[String]]) -> @Sendable (Fsutil_Types_Packet) throws -> Void {
        let list: FileListHash = FileListHash()
        return { [self] packet in
            guard let hash = list.add(packet) else { return }
            let first = lists.withLock { lists in
                lists[request] = lists[request] ?? hash
                return lists[request]
            }
            guard first != hash else { return }
            throw RPCError(
                code: .unknown,
                message: "files in \(directory) have changed since the detached build started, and the node that had "
                    + "them is unreachable; rerun the build")
        }
    }
}

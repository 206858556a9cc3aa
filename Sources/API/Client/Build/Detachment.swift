internal import Protos
internal import Foundation
internal import GRPCCore
internal import LLB
internal import OCI
internal import SwiftProtobuf
internal import Synchronization

/// Lets the user of a build go on to other things, and change its files, while the build runs.
///
/// The node reads all of the client's directories and layouts before any step. A later home has to read them again, and gets
/// them only if they are as they were: else it would build what nobody has asked for.
package final class Detachment: Sendable {
    private let release: Mutex<(@Sendable (String) async -> Void)?>
    /// Hashes of the lists of files that were sent, by the directory's name and patterns.
    private let lists = Mutex<[[[String]]: Int]>([:])

    /// `release` is called once, with the build's reference, when its first home has the client's files.
    package init(release: @escaping @Sendable (_ reference: String) async -> Void) { self.release = Mutex(release) }

    func contextUploaded(by reference: String) async { await release.withLock { $0.take() }?(reference) }

    /// A definition of its own for each source of a result that is read from the client's disk.
    static func sources(of result: Moby_Buildkit_V1_Frontend_Result) throws -> [Pb_Definition] {
        let attested = result.attestations.values.flatMap { $0.attestation.map(\.ref) }
        var sources: [String: Pb_Definition] = [:]
        let references = [result.ref] + result.refs.refs.values + attested
        guard references.allSatisfy({ $0.id.isEmpty || $0.hasDef }) else {
            throw RPCError(
                code: .unknown, message: "the build's graph is too large to find its local sources; build without --detach")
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

    /// Looks at the packets of one transfer of a directory before they are sent; `request` is its name and patterns.
    ///
    /// The check throws at the end of a list of files that differs from an earlier one for the same request.
    func check(of directory: String, request: [[String]]) -> @Sendable (Fsutil_Types_Packet) throws -> Void {
        let list = Mutex(Hasher())
        return { [self] packet in
            guard packet.type == .packetStat else { return }
            guard !packet.hasStat else {
                var stat = packet.stat
                // Files that the build leaves out change the directory that they are in.
                if stat.mode & Self.directoryMode != 0 { (stat.modTime, stat.size) = (0, 0) }
                return list.withLock { $0.combine(stat) }
            }
            let hash = list.withLock { $0.finalize() }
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

    /// The bit of a directory in Go's file modes.
    private static let directoryMode: UInt32 = 1 << 31
}

import FileSync
import Foundation
import Interfaces
import LLB
import OCI
import Protos
import Synchronization
import Tasks

/// A client with one directory and some secrets, in this process.
final class DirectorySession: ClientSession {
    private struct NotServed: Error {}

    let id: String
    let sharedKey: String
    private let directory: String
    private let secrets: [String: String]
    private let registryCredentials: RegistryCredentials?
    /// The source policy; nil for a client without one.
    private let policy: Policy?
    private let listsDigests: Bool
    private let log = Mutex<[Set<String>]>([])

    typealias Policy = @Sendable (Pb_SourceOp, ResolvedSource?) async throws -> PolicyDecision

    /// The paths of the files that each sync has sent.
    var syncs: [Set<String>] { log.withLock { $0 } }

    init(
        id: String, directory: String, secrets: [String: String] = [:], sharedKey: String = "",
        registryCredentials: RegistryCredentials? = nil, listsDigests: Bool = true, policy: Policy? = nil
    ) {
        self.listsDigests = listsDigests
        self.policy = policy
        self.id = id
        self.sharedKey = sharedKey
        self.registryCredentials = registryCredentials
        self.directory = directory
        self.secrets = secrets
    }

    func secret(_ id: String) async throws -> [UInt8]? { secrets[id].map { Array($0.utf8) } }
    func credentials(forHost host: String) async throws -> RegistryCredentials? { registryCredentials }
    func loginFingerprint(forHost host: String) -> Digest? { registryCredentials?.fingerprint(forHost: host) }
    func connectSSHAgent(_ id: String) async throws -> any ByteDuplex { throw NotServed() }
    func hasSSHAgent(_ id: String) async throws -> Bool { false }
    func checkPolicy(
        of source: Pb_SourceOp, platform: Platform?, known: ResolvedSource?
    ) async throws -> PolicyDecision {
        guard let policy else { throw NotServed() }
        return try await policy(source, known)
    }
    func serves(_ method: String) -> Bool { listsDigests || method != DirectoryRequest.digestsMethod }

    func receiveDirectory(
        _ request: DirectoryRequest, into sink: any DirectorySink, progress: @escaping @Sendable (Int64) -> Void
    ) async throws {
        let forward = AsyncStream.makeStream(of: Fsutil_Types_Packet.self)
        let backward = AsyncStream.makeStream(of: Fsutil_Types_Packet.self)
        let sender =
            listsDigests
            ? DirectorySender(root: directory, include: request.includePatterns, digests: .listed(cacheDirectory: nil))
            : DirectorySender(root: directory, include: request.includePatterns)
        let sending = Task {
            defer { forward.continuation.finish() }
            try await sender.run(packets: backward.stream) { for packet in $0 { forward.continuation.yield(packet) } }
        }
        defer { sending.cancel() }
        let paths = Mutex<[String]>([])
        let packets = forward.stream.map { packet in
            if packet.hasStat { paths.withLock { $0.append(packet.stat.path) } }
            return packet
        }
        var sent: Set<String> = []
        try await DirectoryReceiver(into: sink, wanted: request.contentPatterns).run(packets: packets) { packet in
            if packet.type == .packetReq { sent.insert(paths.withLock { $0[Int(packet.id)] }) }
            backward.continuation.yield(packet)
        }
        log.withLock { [sent] in $0.append(sent) }
    }

    func sendFile(
        exporter index: Int, metadata: [String: String],
        _ write: @escaping @Sendable (any ByteSink) async throws -> Void
    ) async throws { throw NotServed() }

    func sendDirectory(
        exporter index: Int, _ directory: SentDirectory, progress: @escaping @Sendable (Int64) -> Void
    ) async throws { throw NotServed() }

    func relayDirectory(
        exporter index: Int, metadata: [String: String], from sender: any ByteDuplex
    ) async throws { throw NotServed() }

    func contentStore(_ store: String) -> any SessionContentStore { EmptyStore() }

    func openUpload(path: String, _ body: @escaping @Sendable ([UInt8]) async throws -> Void) async throws {
        throw NotServed()
    }

    func waitUntilClosed() async { try? await Promise<Void>().value }

    private struct EmptyStore: SessionContentStore {
        func size(of digest: Digest) async throws -> Int64? { nil }

        func read(
            _ digest: Digest, from offset: Int64, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void
        ) async throws { throw NotServed() }

        func write(
            _ digest: Digest, size: Int64, name: String,
            _ body: @escaping @Sendable (any ByteSink) async throws -> Void
        ) async throws { throw NotServed() }
    }
}

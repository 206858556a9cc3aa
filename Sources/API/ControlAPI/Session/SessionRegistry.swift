internal import Authorization
internal import ClusterModel
internal import GRPCCore
internal import Interfaces
internal import LLB
internal import OCI

/// The open sessions of this node, by their client and the id that it chose.
///
/// Each client has its own ids, so it can neither use nor block the session of another.
final class SessionRegistry: Sendable {
    /// The time that a build waits for its session.
    static let timeout = Duration.seconds(5)

    private let sessions = AwaitableRegistry<TunneledSession>()

    /// Registers a session; an id that is in use is rejected.
    func register(_ session: TunneledSession, of client: ClientIdentity) throws(RPCError) {
        guard sessions.insert(session, named: Self.name(session.id, client)) else {
            throw RPCError(code: .alreadyExists, message: "session \(session.id) is already open")
        }
    }

    func remove(_ session: TunneledSession, of client: ClientIdentity) {
        sessions.remove(session, named: Self.name(session.id, client))
    }

    private static func name(_ id: String, _ client: ClientIdentity) -> String {
        "\(id.utf8.count):\(id)\(client.owner)"
    }

    /// Waits for the session with an id; nil if it does not open in time.
    ///
    /// If only another client has that id, the denial is audited.
    func open(_ id: String, of client: ClientIdentity, _ viewer: BuildViewer) async throws -> (any ClientSession)? {
        if let session = try await sessions.value(named: Self.name(id, client), within: Self.timeout) { return session }
        if sessions.contains(where: { $0.id == id }) { viewer.auditDenial() }
        return nil
    }
}

/// Replaces a session that a build names but its client never opened, so that builds which need no session still work.
final class MissingSession: ClientSession {
    let id: String
    let sharedKey = ""

    init(id: String) { self.id = id }

    private var error: SessionError { SessionError("no active session for \(id): context deadline exceeded") }

    func serves(_ method: String) -> Bool { false }
    func secret(_ id: String) async throws -> [UInt8]? { throw error }
    func credentials(forHost host: String) async throws -> RegistryCredentials? { nil }
    func connectSSHAgent(_ id: String) async throws -> any ByteDuplex { throw error }
    func hasSSHAgent(_ id: String) async throws -> Bool { throw error }
    func confirmPresence() async throws { throw error }

    func receiveDirectory(
        _ request: DirectoryRequest, into sink: any DirectorySink, progress: @escaping @Sendable (Int64) -> Void
    ) async throws { throw error }

    func sendFile(
        exporter index: Int, metadata: [String: String],
        _ write: @escaping @Sendable (any ByteSink) async throws -> Void
    ) async throws { throw error }

    func sendDirectory(
        exporter index: Int, _ directory: SentDirectory, progress: @escaping @Sendable (Int64) -> Void
    ) async throws { throw error }

    func relayDirectory(
        exporter index: Int, metadata: [String: String], from sender: any ByteDuplex
    ) async throws { throw error }

    func findExporters(metadata: [String: [UInt8]], references: [String]) async throws -> [ExporterRequest] {
        throw error
    }
    func finishExport(_ response: [String: String]) async throws { throw error }

    func checkPolicy(
        of source: Pb_SourceOp, platform: Platform?, known: ResolvedSource?
    ) async throws -> PolicyDecision { throw error }

    func contentStore(_ store: String) -> any SessionContentStore { MissingStore(error: error) }

    func openUpload(path: String, _ body: @escaping @Sendable ([UInt8]) async throws -> Void) async throws {
        throw error
    }

    func waitUntilClosed() async {}
}

/// The content store of a `MissingSession`.
private struct MissingStore: SessionContentStore {
    let error: SessionError

    func size(of digest: Digest) async throws -> Int64? { throw error }

    func read(
        _ digest: Digest, from offset: Int64, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void
    ) async throws { throw error }

    func write(
        _ digest: Digest, size: Int64, name: String, _ body: @escaping @Sendable (any ByteSink) async throws -> Void
    ) async throws { throw error }
}

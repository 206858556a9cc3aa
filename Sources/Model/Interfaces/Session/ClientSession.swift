package import LLB
package import OCI

/// The session tunnel of a client (BuildKit's `Control.Session`); only the home node has it.
package protocol ClientSession: StepSession {
    /// The id that the client chose.
    var id: String { get }
    /// The key under which trees of this client's directories may be reused; empty when it gave none.
    var sharedKey: String { get }
    /// Whether the client serves the method `/package.Service/Method`, compared without case.
    func serves(_ method: String) -> Bool

    /// Makes `directory` equal to the client's directory that `request` names, asking only for what differs.
    ///
    /// Files are replaced, never rewritten in place, so that hard links to the old content stay intact.
    func receiveDirectory(
        _ request: DirectoryRequest, into directory: String, progress: @escaping @Sendable (_ bytes: Int64) -> Void
    ) async throws -> DirectoryChanges

    /// Streams an exporter's file to the client (`FileSend` with byte messages).
    ///
    /// `write` is called once with a sink that applies the client's back pressure. A client that answers
    /// "already exists" is a success.
    func sendFile(
        exporter index: Int, metadata: [String: String],
        _ write: @escaping @Sendable (any ByteSink) async throws -> Void
    ) async throws

    /// Sends a tree to the client (`FileSend` with fsutil packets).
    func sendDirectory(
        exporter index: Int, _ directory: SentDirectory,
        progress: @escaping @Sendable (_ bytes: Int64) -> Void
    ) async throws

    /// The same for a tree on another node: passes packets of the protocol on, both ways, until `sender` has ended.
    func relayDirectory(exporter index: Int, metadata: [String: String], from sender: any ByteDuplex) async throws

    /// Asks the client, once it may read the result, what is to be exported beside what its request says.
    ///
    /// `metadata` and the ids in `references` are the result's. None when the client has no such service.
    func findExporters(metadata: [String: [UInt8]], references: [String]) async throws -> [ExporterRequest]
    /// Tells the client what came of all exporters; the build fails if it refuses.
    func finishExport(_ response: [String: String]) async throws

    /// Asks the client's policy about a source; `known` is what the policy asked for before.
    func checkPolicy(
        of source: Pb_SourceOp, platform: Platform?, known: ResolvedSource?
    ) async throws -> PolicyAnswer

    /// The content store that the client offers under `store`, such as `oci:NAME`, `local:DIR` or `export`.
    func contentStore(_ store: String) -> any SessionContentStore
    /// Opens the body of a context that the client uploads (`http://buildkit-session/ID`).
    func openUpload(path: String, _ body: @escaping @Sendable ([UInt8]) async throws -> Void) async throws
    /// Ends when the client has gone; every call under way fails then.
    func waitUntilClosed() async
}

extension ClientSession {
    package func findExporters(metadata: [String: [UInt8]], references: [String]) async throws -> [ExporterRequest] {
        []
    }
    package func finishExport(_ response: [String: String]) async throws {}
    package func checkPolicy(
        of source: Pb_SourceOp, platform: Platform?, known: ResolvedSource?
    ) async throws -> PolicyAnswer {
        throw BuildError("session \(id) was named as the policy session, but has no policy service")
    }
}

/// Blobs that the client lends or takes (containerd's content service in the session).
package protocol SessionContentStore: Sendable {
    /// Length in bytes of the blob; nil when the client does not have it.
    func size(of digest: Digest) async throws -> Int64?
    /// Reads the blob in order from `offset`, in pieces. The caller verifies the digest.
    func read(
        _ digest: Digest, from offset: Int64, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void
    ) async throws
    /// Writes one blob whole; a blob that the client already has is a success.
    func write(
        _ digest: Digest, size: Int64, name: String, _ body: @escaping @Sendable (any ByteSink) async throws -> Void
    ) async throws
}

/// What a client's policy says about a source.
package enum PolicyAnswer: Sendable {
    case allow
    /// The name of any action but allow and convert, and the policy's reasons.
    case deny(action: String, messages: [String])
    /// The source is replaced, and the policy asked about the new one.
    case convert(Pb_SourceOp)
    /// The policy has to know more of the source before it decides.
    case ask(SourceQuery)
}

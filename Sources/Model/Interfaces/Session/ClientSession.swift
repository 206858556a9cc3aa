package import LLB
package import OCI

/// A client's session (BuildKit's `Control.Session`); only the coordinator has it.
package protocol ClientSession: StepSession {
    /// The id that the client chose.
    var id: String { get }
    /// The key under which this client's synced directories may be reused; empty if it sent none.
    var sharedKey: String { get }
    /// Whether the client serves `/package.Service/Method`, ignoring case.
    func serves(_ method: String) -> Bool

    /// Passes the client's directory that `request` names to `sink`; `progress` gets the bytes received so far.
    func receiveDirectory(
        _ request: DirectoryRequest, into sink: any DirectorySink,
        progress: @escaping @Sendable (_ bytes: Int64) -> Void
    ) async throws

    /// Streams an exporter's file to the client (`FileSend` with byte messages).
    ///
    /// `write` is called once with a sink that applies the client's back pressure. A client that answers
    /// "already exists" is a success.
    func sendFile(
        exporter index: Int, metadata: [String: String],
        _ write: @escaping @Sendable (any ByteSink) async throws -> Void
    ) async throws

    /// Sends a directory to the client (`FileSend` with fsutil packets).
    func sendDirectory(
        exporter index: Int, _ directory: SentDirectory,
        progress: @escaping @Sendable (_ bytes: Int64) -> Void
    ) async throws

    /// Relays the packets of a directory that another node sends, in both directions, until `sender` ends.
    func relayDirectory(exporter index: Int, metadata: [String: String], from sender: any ByteDuplex) async throws

    /// Asks the client for additional exporters, once it can read the result.
    ///
    /// `metadata` and `references` are those of the result. Returns none if the client lacks the service.
    func findExporters(metadata: [String: [UInt8]], references: [String]) async throws -> [ExporterRequest]
    /// Sends the exporter response to the client.
    ///
    /// The build fails if the client rejects it.
    func finishExport(_ response: [String: String]) async throws

    /// Asks the client's policy about a source; `known` is the metadata that the policy requested before.
    func checkPolicy(
        of source: Pb_SourceOp, platform: Platform?, known: ResolvedSource?
    ) async throws -> PolicyDecision

    /// The content store that the client offers under `store`, such as `oci:NAME`, `local:DIR` or `export`.
    func contentStore(_ store: String) -> any SessionContentStore
    /// Streams a context that the client uploads (`http://buildkit-session/ID`).
    func openUpload(path: String, _ body: @escaping @Sendable ([UInt8]) async throws -> Void) async throws
    /// Returns when the client has disconnected; all calls in progress fail then.
    func waitUntilClosed() async
}

extension ClientSession {
    package func findExporters(metadata: [String: [UInt8]], references: [String]) async throws -> [ExporterRequest] {
        []
    }
    package func finishExport(_ response: [String: String]) async throws {}
    package func checkPolicy(
        of source: Pb_SourceOp, platform: Platform?, known: ResolvedSource?
    ) async throws -> PolicyDecision {
        throw BuildError("session \(id) was named as the policy session, but has no policy service")
    }
}

/// A content store of the client (containerd's content service in the session).
package protocol SessionContentStore: Sendable {
    /// Returns the size of the blob in bytes; nil if the client does not have it.
    func size(of digest: Digest) async throws -> Int64?
    /// Reads the blob sequentially from `offset`.
    ///
    /// The caller verifies the digest.
    func read(
        _ digest: Digest, from offset: Int64, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void
    ) async throws
    /// Writes one blob.
    ///
    /// It is not an error if the client already has it.
    func write(
        _ digest: Digest, size: Int64, name: String, _ body: @escaping @Sendable (any ByteSink) async throws -> Void
    ) async throws
}

/// The decision of a client's policy about a source.
package enum PolicyDecision: Sendable {
    case allow
    /// Any action other than allow and convert, with the policy's messages.
    case deny(action: String, messages: [String])
    /// Replaces the source; the policy is then asked about the new one.
    case convert(Pb_SourceOp)
    /// The policy needs more metadata before it decides.
    case needsMetadata(SourceQuery)
}

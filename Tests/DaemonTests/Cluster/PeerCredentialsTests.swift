import ClusterModel
import ContentStore
import Foundation
import ImageSource
import Interfaces
import Logging
import OCI
import Registry
import SwiftProtobuf
import Synchronization
import Testing

@testable import Cluster
@testable import ClusterCache
@testable import Coordinator
@testable import Daemon
@testable import Execution
@testable import Gossip
@testable import NodeFixtures

struct PeerCredentialsTests {
    @Test(arguments: [false, true])
    func `a member that pulls an image for others gets their credentials only if it is trusted`(
        isUntrusted: Bool
    ) async throws {
        let root = NSTemporaryDirectory() + "peerbuild-credentials-\(UUID().uuidString)"
        defer { try? FileManager.default.removeItem(atPath: root) }
        let logger = Logger(label: "test") { _ in SwiftLogNoOpLogHandler() }
        let registry = RegistryClient(configuration: RegistryConfiguration(), logger: logger)
        defer { registry.shutdown() }
        let dialer = CredentialsProbingDialer(isUntrusted ? .untrusted : [])
        let fetcher = BlobFetcher(
            content: try ContentStore(root: root), proofs: BlobProofs(path: root + "/proofs"), dialer: dialer,
            counters: RuntimeCounters(), logger: logger)
        let share = ImageShare(
            fetcher: fetcher, registry: registry, resolutions: ResolutionCache(), jobs: TaskRegistry())
        let registryCredentials = RegistryCredentials(username: "ann", secret: "word")
        let reference = try Reference(parsing: "registry.test/team/base:1")
        let source = SharedSource(
            reference: reference, provider: ClosedRegistry(),
            credentials: ClosureCredentials { _ in registryCredentials })
        let blob = Descriptor(mediaType: "application/x", digest: Digest.of([1]), size: 1)
        await #expect(throws: ClosedRegistry.Closed.self) { try await share.fetchBlob(blob, from: source) }
        #expect(Set(dialer.received) == [isUntrusted ? "no login" : "login of ann"])
        let hash = CredentialsHash(digest: try #require(registryCredentials.fingerprint(forHost: "registry.test")))
        _ = await share.resolutionFromPeers(
            of: reference, to: .init(credentialHashes: [hash], scope: .root, hasNodeCredentials: true))
        #expect(dialer.received.last == (isUntrusted ? "no login" : "1 marks"))
    }
}

/// A registry that serves nothing.
private struct ClosedRegistry: BlobProvider {
    struct Closed: Error {}

    let name = "registry.test"
    let layerAnnotations: [String: String] = [:]

    func document(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8] { throw Closed() }

    func read(
        _ descriptor: Descriptor, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void
    ) async throws { throw Closed() }
}

/// Connects to one member, which requests credentials and disconnects.
private final class CredentialsProbingDialer: PeerDialer {
    private let messages = Mutex<[String]>([])

    /// The responses that the member received.
    var received: [String] { messages.withLock { $0 } }

    let selfID = PeerID(rawValue: 1)
    let livePeers: [Member]

    init(_ capabilities: NodeCapabilities) {
        var metadata = MemberMetadata(name: "n2", address: PeerAddress(host: "h", port: 1))
        metadata.capabilities = capabilities
        livePeers = [
            Member(
                id: PeerID(rawValue: 2), bootID: 1, incarnation: 0, state: .alive, metadata: metadata,
                load: LoadRecord())
        ]
    }

    func name(of peer: PeerID) -> String { "\(peer)" }

    func open(_ service: PeerService, to peer: PeerID, priority: StreamPriority) async throws -> any PeerStream {
        let (near, far) = MemoryStream.pair()
        Task {
            defer { far.reset() }
            guard let first = try await far.receive() else { return }
            if case .resolve(let query) = try ShareMessage(decoding: first) {
                return messages.withLock { $0.append("\(query.credentialsHashes.count) marks") }
            }
            try await far.send(ShareMessage.credentialsHost("registry.test").proto)
            switch try ShareMessage(decoding: await far.receive()) {
            case .credentials(let found): messages.withLock { $0.append("login of \(found.username)") }
            case .anonymous: messages.withLock { $0.append("no login") }
            default: break
            }
        }
        return near
    }
}

import ClusterModel
import ContentStore
import Foundation
import Gossip
import HTTP
import ImageSource
import Interfaces
import Logging
import OCI
import Registry
import RegistryFixtures
import Synchronization
import Tasks
import Testing
import Wire

@testable import Cluster
@testable import ClusterCache
@testable import Coordinator
@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// Peers that send a corrupt or incomplete registry blob while the registry is down.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct CorruptBlobTests {
    @Test func `a holder of a corrupt blob is skipped, and tried last from then on`() async throws {
        try await Bench.with { bench in
            let blob = bench.blob(seed: 1)
            var damaged = blob.bytes
            damaged[7] ^= 1
            try blob.store(at: bench.first, as: damaged)
            try blob.store(at: bench.second)
            try await bench.fetcher.fetch(blob.descriptor, from: bench.source)
            #expect(try blob.stored(at: bench.puller) == blob.bytes)
            #expect(bench.dialer.requested == [bench.first.selfID, bench.second.selfID])
            #expect(bench.fetcher.reputation.distrustedPeers == [bench.first.selfID])
            // The holder received a report and has deleted its replica.
            #expect(!bench.first.parts.blobs.contains(blob.digest))
            #expect(bench.first.integrity.corruption.counts.found == [.blob: 1])

            let later = bench.blob(seed: 2)
            for node in [bench.first, bench.second] { try later.store(at: node) }
            try await bench.fetcher.fetch(later.descriptor, from: bench.source)
            #expect(try later.stored(at: bench.puller) == later.bytes)
            #expect(bench.dialer.requested.dropFirst(2) == [bench.second.selfID])
        }
    }

    @Test func `a corrupt prefix from an interrupted peer is discarded, and no peer is distrusted`()
        async throws
    {
        try await Bench.with { bench in
            let blob = bench.blob(seed: 3)
            bench.dialer.breakOff(bench.first.selfID, [UInt8](repeating: 0, count: blob.bytes.count))
            try blob.store(at: bench.second)
            try await bench.fetcher.fetch(blob.descriptor, from: bench.source)
            #expect(try blob.stored(at: bench.puller) == blob.bytes)
            #expect(bench.dialer.requested.last == bench.second.selfID)
            #expect(bench.fetcher.reputation.distrustedPeers.isEmpty)
        }
    }

    @Test func `a valid prefix from an interrupted peer is kept`() async throws {
        try await Bench.with { bench in
            let blob = bench.blob(seed: 4)
            bench.dialer.breakOff(bench.first.selfID, blob.bytes)
            try blob.store(at: bench.second)
            try await bench.fetcher.fetch(blob.descriptor, from: bench.source)
            #expect(try blob.stored(at: bench.puller) == blob.bytes)
            #expect(bench.fetcher.counters.current.layerBytesPulled == UInt64(blob.bytes.count))
            #expect(bench.fetcher.reputation.distrustedPeers.isEmpty)
        }
    }

    @Test func `a stored copy is fetched from another node if its holder's is corrupt`() async throws {
        try await Bench.with { bench in
            let blob = bench.blob(seed: 1)
            try blob.store(at: bench.first, as: blob.bytes.reversed())
            try blob.store(at: bench.second)
            #expect(try await bench.fetcher.fetchFromPeers(blob.descriptor, holders: [bench.first.selfID]))
            #expect(try blob.stored(at: bench.puller) == blob.bytes)
            #expect(bench.dialer.requested == [bench.first.selfID, bench.second.selfID])
            #expect(!bench.first.parts.blobs.contains(blob.digest))
        }
    }

    @Test func `a frozen holder is skipped if another one is known`() async throws {
        try await Bench.with { bench in
            let (blob, holders) = (bench.blob(seed: 1), [bench.first, bench.second])
            for holder in holders { try blob.store(at: holder) }
            let fetcher = BlobFetcher(
                content: bench.fetcher.content, proofs: bench.fetcher.proofs, dialer: bench.puller.cluster,
                counters: RuntimeCounters(), logger: bench.fetcher.logger)
            // This fixes the order.
            fetcher.reputation.distrust(bench.second.selfID)
            try await bench.first.whileFrozen {
                let isFetched = try await withTimeout(BlobFetcher.holderTimeout) {
                    try await fetcher.fetchFromPeers(blob.descriptor, holders: holders.map(\.selfID))
                }
                #expect(isFetched == true)
            }
        }
    }

    @Test func `a holder whose streams break is asked three times, and other nodes once`() async throws {
        try await Bench.with { bench in
            let blob = bench.blob(seed: 1)
            let (holder, other) = (bench.first.selfID, bench.second.selfID)
            for peer in [holder, other] { bench.dialer.breakOff(peer, blob.bytes) }
            let isFetched = try await bench.fetcher.fetchFromPeers(blob.descriptor, holders: [holder])
            #expect(!isFetched)
            #expect(bench.dialer.requested == [holder, other, holder, holder])
        }
    }

    @Test func `a corrupt blob from a mirror is pulled again from the registry`() async throws {
        try await Bench.with { bench in
            // The puller is the blob's owner, so it pulls from the registry itself.
            let nodes = [bench.puller, bench.first, bench.second].map(\.selfID)
            let blob = try #require(
                (6..<200).lazy.map { bench.blob(seed: $0) }.first {
                    RendezvousHash.owner(of: $0.digest, among: nodes) == bench.puller.selfID
                })
            let mirror = try await LoopbackHTTPServer.start { _ in
                LoopbackHTTPServer.Response(200, body: blob.bytes.reversed())
            }
            let server = try await LoopbackHTTPServer.start { _ in LoopbackHTTPServer.Response(200, body: blob.bytes) }
            let settings = RegistryConfiguration(
                hosts: [server.host: RegistryHostConfiguration(mirrors: [mirror.host])])
            let client = RegistryClient(configuration: settings, logger: bench.fetcher.logger)
            let reference = try Reference(parsing: "\(server.host)/team/base:1")
            let provider = RegistryBlobs(client.repository(of: reference, credentials: AnonymousCredentials()))
            try await bench.fetcher.fetch(
                blob.descriptor,
                from: SharedSource(reference: reference, provider: provider, credentials: AnonymousCredentials()))
            #expect(try blob.stored(at: bench.puller) == blob.bytes)
            #expect(mirror.requests.count == 1 && server.requests.count == 1)
            client.shutdown()
            try await mirror.stop()
            try await server.stop()
        }
    }

    @Test(arguments: [UInt64.max, 1 << 63, 100_001])
    func `a request for an offset beyond the end of a blob is refused`(offset: UInt64) async throws {
        try await Bench.with { bench in
            let blob = bench.blob(seed: 5)
            try blob.store(at: bench.first)
            let (near, far) = MemoryStream.pair()
            var fetchRequest = Peerbuild_Peer_V1_ImageMessage.Fetch()
            fetchRequest.blob = Peerbuild_Peer_V1_Blob(blob.descriptor)
            (fetchRequest.offset, fetchRequest.repository) = (offset, bench.source.reference.name)
            try await near.send(ShareMessage.fetch(fetchRequest).proto)
            try await bench.first.sharing.serve(far, blobs: bench.first.blobServer)
            let answer = try await near.receive()
            guard case .refused = try ShareMessage(decoding: answer) else {
                Issue.record("it is served")
                return
            }
        }
    }

    @Test func `an owner stops pulling a blob when its requester has left`() async throws {
        try await Bench.with { bench in
            let blob = bench.blob(seed: 7)
            let server = try await LoopbackHTTPServer.start { _ in .init(200, body: blob.bytes, silentAfter: 50_000) }
            let (near, far) = MemoryStream.pair()
            var request = Peerbuild_Peer_V1_ImageMessage.Fetch()
            request.blob = Peerbuild_Peer_V1_Blob(blob.descriptor)
            (request.repository, request.pull) = ("\(server.host)/team/base", true)
            try await near.send(ShareMessage.fetch(request).proto)
            async let served: Void? = withTimeout(.seconds(15)) {
                try? await bench.first.sharing.serve(far, blobs: bench.first.blobServer)
                return ()
            }
            while case .waiting = try ShareMessage(decoding: await near.receive()) {}
            near.reset()
            let hasEnded = try await served != nil
            #expect(hasEnded && server.requests.count == 1)
            try await server.stop()
        }
    }

    @Test func `a download is abandoned only when its last follower has left`() async throws {
        try await Bench.with { bench in
            let download = try BlobDownload(
                bench.blob(seed: 8).descriptor, origin: .init(source: .registry([])), into: bench.puller.parts.blobs,
                chargedTo: .node)
            defer { download.end(.success(())) }
            let wasAbandoned = try await download.follow(in: .root) {
                download.leave()
                return download.abandoned.outcome != nil
            }
            #expect(!wasAbandoned && download.abandoned.outcome != nil)
        }
    }

    @Test func `a holder stops sending a blob to a peer that does not read`() async throws {
        try await Bench.with { bench in
            let blob = bench.blob(seed: 6)
            try blob.store(at: bench.first)
            // The sparse file is larger than the window of a stream.
            try #require(truncate(bench.first.parts.blobs.path(of: blob.digest), 1 << 30) == 0)
            var server = bench.first.blobServer
            server.idleTimeout = .milliseconds(50)
            let served = Promise<Void>()
            await bench.first.interceptPeerCalls { [server] service, _, stream in
                guard service == PeerService.blob.name else { return stream.reset() }
                do { served.fulfil(try await server.serveStored(stream)) } catch { served.fail(error) }
            }
            let stream = try await bench.dialer.open(.blob, to: bench.first.selfID)
            defer { stream.reset() }
            var request = Peerbuild_Peer_V1_ImageMessage.Fetch()
            request.blob = Peerbuild_Peer_V1_Blob(blob.descriptor)
            try await stream.send(ShareMessage.fetch(request).proto)
            let error = await #expect(throws: PeerCallError.self) { try await served.value }
            #expect(error?.description == PeerCallError.idle(server.idleTimeout).description)
        }
    }
}

/// A blob of 100,000 bytes.
private struct Blob: Sendable {
    let bytes: [UInt8]
    let digest: Digest

    var descriptor: Descriptor { Descriptor(mediaType: "application/x", digest: digest, size: Int64(bytes.count)) }

    private func url(at node: Node) -> URL {
        URL(fileURLWithPath: node.settings.root + "/content/blobs/sha256/" + digest.hex)
    }

    /// Stores the blob's bytes, or other bytes under its digest, on a node.
    func store(at node: Node, as other: [UInt8]? = nil) throws { try Data(other ?? bytes).write(to: url(at: node)) }

    func stored(at node: Node) throws -> [UInt8] { [UInt8](try Data(contentsOf: url(at: node))) }
}

/// A node that pulls blobs, and two others.
private struct Bench: Sendable {
    let puller: Node
    let first: Node
    let second: Node
    let dialer: BreakingDialer
    let fetcher: BlobFetcher
    let source: SharedSource

    static func with(_ body: @escaping @Sendable (Bench) async throws -> Void) async throws {
        let logger = Logger(label: "test") { _ in SwiftLogNoOpLogHandler() }
        var limits = HTTPLimits()
        limits.retryTimeout = .seconds(1)
        let registry = RegistryClient(configuration: RegistryConfiguration(limits: limits), logger: logger)
        do {
            try await with(registry, logger, body)
        } catch {
            registry.shutdown()
            throw error
        }
        registry.shutdown()
    }

    private static func with(
        _ registry: RegistryClient, _ logger: Logger, _ body: @escaping @Sendable (Bench) async throws -> Void
    ) async throws {
        // Nothing listens there.
        let reference = try Reference(parsing: "127.0.0.1:1/team/base:1")
        let provider = RegistryBlobs(registry.repository(of: reference, credentials: AnonymousCredentials()))
        let source = SharedSource(reference: reference, provider: provider, credentials: AnonymousCredentials())
        try await TestCluster.with(3) { cluster in
            let dialer = BreakingDialer(cluster.nodes[0].cluster)
            let fetcher = BlobFetcher(
                content: cluster.nodes[0].parts.blobs, proofs: cluster.nodes[0].loader.index.proofs,
                dialer: dialer, counters: RuntimeCounters(), logger: logger)
            try await body(
                Bench(
                    puller: cluster.nodes[0], first: cluster.nodes[1], second: cluster.nodes[2], dialer: dialer,
                    fetcher: fetcher, source: source))
        }
    }

    /// Returns a blob for which `first` is tried before `second`.
    func blob(seed: UInt64) -> Blob {
        var random = SplitMix64(seed: seed)
        while true {
            let bytes = (0..<100_000).map { _ in UInt8.random(in: 0...UInt8.max, using: &random) }
            let digest = Digest.of(bytes)
            if RendezvousHash.owner(of: digest, among: [first.selfID, second.selfID]) == first.selfID {
                return Blob(bytes: bytes, digest: digest)
            }
        }
    }
}

/// A dialer that records the peers it dials, and can impersonate a peer that sends a few bytes and disconnects.
private final class BreakingDialer: PeerDialer {
    private static let bytesGiven = 1_000

    private let real: any PeerDialer
    private let peers = Mutex<[PeerID]>([])
    private let contents = Mutex<[PeerID: [UInt8]]>([:])

    init(_ real: any PeerDialer) { self.real = real }

    var requested: [PeerID] { peers.withLock { $0 } }

    /// Makes this peer disconnect from now on, after sending a prefix of `content`.
    func breakOff(_ peer: PeerID, _ content: [UInt8]) { contents.withLock { $0[peer] = content } }

    var selfID: PeerID { real.selfID }
    var livePeers: [Member] { real.livePeers }
    func name(of peer: PeerID) -> String { real.name(of: peer) }

    func open(_ service: PeerService, to peer: PeerID, priority: StreamPriority) async throws -> any PeerStream {
        guard service != .corruption else { return try await real.open(service, to: peer, priority: priority) }
        peers.withLock { $0.append(peer) }
        guard let content = contents.withLock({ $0[peer] }) else {
            return try await real.open(service, to: peer, priority: priority)
        }
        let (near, far) = MemoryStream.pair()
        Task { await Self.serve(some: content, on: far) }
        return near
    }

    private static func serve(some content: [UInt8], on stream: MemoryStream) async {
        defer { stream.reset() }
        guard let message = try? await stream.receive(),
            case .fetch(let fetchRequest)? = try? ShareMessage(decoding: message)
        else { return }
        let some = [UInt8](content.dropFirst(Int(fetchRequest.offset)).prefix(bytesGiven))
        try? await stream.send(ShareMessage.data(Data(some)).proto)
    }
}

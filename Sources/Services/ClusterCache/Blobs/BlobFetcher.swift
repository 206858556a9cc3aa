package import Cluster
package import ClusterModel
package import ContentStore
internal import Foundation
internal import Gossip
package import ImageSource
internal import Interfaces
package import Logging
package import OCI
internal import Registry
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// Downloads blobs into the content store from an ordered list of sources, once for all concurrent requests.
///
/// Base images, saved images, replicas and exports differ in their `Sources`. Cache scopes share a download only if
/// they name the same sources, so no client's registry can delay another scope.
package struct BlobFetcher: Sendable {
    /// Where a blob may come from.
    enum Sources {
        /// The blob's owners unless they are skipped, other nodes, and a registry, in the order of a `SharePlan`.
        case registry(SharedSource, skipsOwners: Bool)
        /// The nodes that are known to have stored the blob, and then all others.
        case peers(holders: [PeerID])

        var registry: SharedSource? { if case .registry(let source, _) = self { source } else { nil } }
    }

    /// One try at a source.
    private struct Attempt {
        var step: SharePlan.Step
        /// The number of earlier tries that failed although the peer has the blob.
        var retries = 0
        var peerHasBlob = false
        /// Whether the peer was skipped because it was silent; it is waited for once all other sources have failed.
        var wasSilent = false
    }

    private final class Downloads: Sendable {
        let running = Mutex<[BlobDownload]>([])
    }

    /// The idle timeout for a blob's owner, which sends keepalives, and for retries.
    ///
    /// It is longer than the time that a link takes to detect a dead peer.
    static let idleTimeout = Duration.seconds(30)
    /// The idle timeout for the first request to any other node, which responds at once.
    static let holderTimeout = Duration.seconds(5)
    /// The number of nodes that are asked at a time whether they have a blob.
    private static let queriesMax = 16
    /// The longest wait in the queue of a node that has the blob, after all other sources were tried.
    private static let queueTimeout = Duration.seconds(300)
    /// The number of times that a node which has the blob is asked again after it was busy or its stream broke.
    private static let retriesMax = 2
    /// The maximum number of credentials and token requests per blob, which allows a few for each mirror and retry.
    private static let credentialsRequestsMax = 64
    /// The number of concurrent downloads of one kind beyond which those for peers and for pullers are refused.
    private static let downloadsMax = 256

    let content: ContentStore
    let proofs: BlobProofs
    let dialer: any PeerDialer
    var counters: RuntimeCounters
    /// The nodes that have sent corrupt blobs or layers.
    let reputation = PeerReputation()
    let logger: Logger
    private let downloads = Downloads()
    /// Has the blobs of saved images.
    package let bucket: (any CacheBucket)?

    package init(
        content: ContentStore, proofs: BlobProofs, dialer: any PeerDialer, counters: RuntimeCounters,
        bucket: (any CacheBucket)? = nil, logger: Logger
    ) {
        self.bucket = bucket
        self.content = content
        self.proofs = proofs
        self.dialer = dialer
        self.counters = counters
        self.logger = logger
    }

    /// Fetches a registry's blob unless it is stored, so that the cluster pulls it from the registry once.
    ///
    /// - Throws: the registry's error if no peer has the blob and the pull fails.
    package func fetch(_ blob: Descriptor, from source: SharedSource) async throws {
        // An owner on another machine would connect to its own loopback interface instead of this registry.
        let isPrivate = RegistryClient.isLoopback(source.reference.host) && !dialer.sharesLoopback
        let origin = BlobDownload.Origin(
            scope: source.credentials.scope, source: .registry([source.reference.name] + (blob.urls ?? [])))
        try await fetch(blob, from: .registry(source, skipsOwners: isPrivate), origin)
    }

    /// Fetches a blob from any peer unless it is stored, trying `holders` first; returns false if none sends it.
    ///
    /// - Throws: `DiskShareError`, `CancellationError`.
    package func fetchFromPeers(_ blob: Descriptor, holders: [PeerID] = []) async throws -> Bool {
        let scope = DiskWrite.account.flatMap { CacheScope($0.scopePath) } ?? .root
        do {
            try await fetch(blob, from: .peers(holders: holders), BlobDownload.Origin(scope: scope, source: .peers))
            return true
        } catch ContentStoreError.shareExceeded(let share) {
            throw share
        } catch {
            try Task.checkCancellation()
            return false
        }
    }

    // MARK: Sharing downloads

    private func fetch(_ blob: Descriptor, from sources: Sources, _ origin: BlobDownload.Origin) async throws {
        var joinsOtherScopes = true
        while !content.contains(blob.digest) {
            try Task.checkCancellation()
            let (download, isNew) = try begin(blob, origin, joinsOtherScopes: joinsOtherScopes, chargedTo: .current)
            if isNew { return try await run(download, from: sources) }
            // If the other download fails, this request tries itself: it may have other credentials or limits.
            _ = try? await download.follow(in: origin.scope) { try await download.stored.value }
            // Another scope could fail again and again on purpose.
            if download.origin.scope != origin.scope { joinsOtherScopes = false }
        }
    }

    /// Returns a running download that serves a request.
    func download(of blob: Digest, for origin: BlobDownload.Origin) -> BlobDownload? {
        downloads.running.withLock { $0.first { $0.blob.digest == blob && $0.serves(origin) } }
    }

    /// Returns a running download that serves a request, or a new one, which the caller must `run`.
    ///
    /// - Throws: `BlobFetchError.busy` instead of a new one if `isLimited` and too many of its kind are running.
    func begin(
        _ blob: Descriptor, _ origin: BlobDownload.Origin, joinsOtherScopes: Bool = true, isLimited: Bool = false,
        chargedTo account: (any DiskAccount)?
    ) throws -> (download: BlobDownload, isNew: Bool) {
        try downloads.running.withLock { running in
            let known = running.first {
                $0.blob.digest == blob.digest && $0.serves(origin)
                    && (joinsOtherScopes || $0.origin.scope == origin.scope)
            }
            if let known { return (known, false) }
            let others = running.count { origin.isRegistry ? $0.origin.isRegistry : $0.origin.source == origin.source }
            guard !isLimited || others < Self.downloadsMax else { throw BlobFetchError.busy(blob.digest) }
            let fresh = try BlobDownload(blob, origin: origin, into: content, chargedTo: account)
            running.append(fresh)
            return (fresh, true)
        }
    }

    /// Carries out a new download; `whenStored` is called before those who wait for it continue.
    func run(_ download: BlobDownload, from sources: Sources, whenStored: () -> Void = {}) async throws {
        var outcome = Result<Void, any Error>.success(())
        do {
            try await store(download, from: sources)
            whenStored()
        } catch {
            outcome = .failure(error)
        }
        downloads.running.withLock { $0.removeAll { $0 === download } }
        download.end(outcome)
        try outcome.get()
    }

    // MARK: Trying sources

    func plan(for blob: Digest, skipsOwners: Bool) -> SharePlan {
        SharePlan(
            for: blob, own: dialer.selfID, peers: dialer.livePeerIDs, distrusted: reputation.distrustedPeers,
            skipsOwners: skipsOwners)
    }

    private func attempts(for blob: Digest, from sources: Sources, isSingleSource: Bool) -> ArraySlice<Attempt> {
        switch sources {
        case .registry(_, let skipsOwners):
            return plan(for: blob, skipsOwners: skipsOwners || isSingleSource).steps.map { Attempt(step: $0) }[...]
        case .peers(let holders):
            // The random order spreads the load over the holders.
            let live = dialer.nearestFirst(dialer.livePeers.map(\.id).shuffled())
            return reputation.sorted(live.filter(holders.contains) + live.filter { !holders.contains($0) })
                .map { Attempt(step: .holder($0), peerHasBlob: holders.contains($0)) }[...]
        }
    }

    /// Tries the sources until the blob is stored.
    ///
    /// When a source fails midway, the next one supplies the rest. If the complete blob has the wrong digest, the
    /// download restarts from the first byte with one source at a time, which identifies the corrupt source.
    ///
    /// - Throws: the registry's error, or `BlobFetchError` without a registry; `ContentStoreError` for the local disk.
    private func store(_ download: BlobDownload, from sources: Sources) async throws {
        let digest = download.blob.digest
        var remaining = attempts(for: digest, from: sources, isSingleSource: false)
        var isSingleSource = false
        var corruptPeers: Set<PeerID> = []
        var failure: any Error = BlobFetchError.lost(digest)
        while var attempt = try await next(of: &remaining, for: download.blob, sources.registry) {
            if let peer = attempt.step.peer, corruptPeers.contains(peer) { continue }
            if case .holder(let peer) = attempt.step, !dialer.isLive(peer) { continue }
            if isSingleSource, download.written > 0 { try download.restart() }
            let isSoleSource = download.written == 0
            do {
                // The last holder that is known is worth the wait.
                let waits = attempt.wasSilent || attempt.peerHasBlob && !remaining.contains(where: \.peerHasBlob)
                try await pull(download, &attempt, waitsIfSilent: waits, registry: sources.registry)
                try await download.commit()
                let size = download.written
                sources.registry?.progress(ProgressStatus(digest.description, current: size, total: size, isDone: true))
                return
            } catch is BlobRestart {
                // A mirror sent corrupt data. Retry with the next mirror or the registry itself.
                try download.restart()
                remaining.insert(attempt, at: remaining.startIndex)
            } catch let error as ContentStoreError {
                guard case .digestMismatch = error else { throw error }
                try download.restart()
                if isSoleSource, let peer = attempt.step.peer {
                    corruptPeers.insert(peer)
                    await distrust(peer, for: digest)
                }
                if attempt.step == .registry { failure = error }
                logger.debug(
                    "the received blob does not match its digest", metadata: ["blob": "\(digest)", "error": "\(error)"])
                guard !isSingleSource else { continue }
                isSingleSource = true
                remaining = attempts(for: digest, from: sources, isSingleSource: true)
            } catch {
                try Task.checkCancellation()
                if case PeerCallError.silent = error, let peer = attempt.step.peer {
                    attempt.step = .holder(peer)
                    attempt.wasSilent = true
                    remaining.append(attempt)
                    continue
                }
                if case ShareError.refused = error, case .holder = attempt.step { continue }
                logger.debug("cannot pull a blob", metadata: ["blob": "\(digest)", "error": "\(error)"])
                if attempt.step == .registry { failure = error }
                if sources.registry == nil, [.stalled, .queued].contains(error as? ShareError) {
                    failure = BlobFetchError.busy(digest)
                }
                if let peer = attempt.step.peer, attempt.peerHasBlob, attempt.retries < Self.retriesMax {
                    remaining.append(Attempt(step: .holder(peer), retries: attempt.retries + 1, peerHasBlob: true))
                }
            }
        }
        guard sources.registry == nil, let bucket else { throw failure }
        if download.written > 0 { try download.restart() }
        do { try await bucket.read(blob: digest, to: download.write) } catch is LayersUnavailable { throw failure }
        TransferStats.current?.add(pulled: download.written, from: .bucket)
        try await download.commit()
    }

    /// Takes the next attempt.
    ///
    /// Where several nodes follow that are not known to have the blob, it is at the first of them that says so.
    private func next(
        of remaining: inout ArraySlice<Attempt>, for blob: Descriptor, _ registry: SharedSource?
    ) async throws -> Attempt? {
        let distrusted = reputation.distrustedPeers
        let unknown = remaining.prefix {
            guard case .holder(let peer) = $0.step else { return false }
            return !$0.peerHasBlob && !$0.wasSilent && !distrusted.contains(peer)
        }
        // Asking first costs a round trip.
        guard unknown.count > 2 else { return remaining.popFirst() }
        // The reply to a request for no bytes tells whether the peer has the blob.
        let query = ShareMessage.fetch(Self.request(for: blob, from: blob.size, registry))
        let skipsSilent = remaining.contains { $0.step == .registry }
        let silent = Mutex<[PeerID]>([])
        let holder = await unknown.compactMap(\.step.peer).firstResult(limit: Self.queriesMax) { peer -> PeerID? in
            let ask: @Sendable () async throws -> ShareMessage? = {
                let reply = await dialer.exchange(query, with: peer, timeout: Self.holderTimeout)
                try Task.checkCancellation()
                return reply
            }
            do {
                switch try await skipsSilent ? dialer.whileResponsive(peer, ask) : ask() {
                case .end, .waiting, .data, .stored: return peer
                default: return nil
                }
            } catch {
                if case PeerCallError.silent = error { silent.withLock { $0.append(peer) } }
                return nil
            }
        }
        try Task.checkCancellation()
        guard let index = unknown.firstIndex(where: { $0.step.peer == holder }) else {
            remaining = remaining.dropFirst(unknown.count)
            remaining += silent.withLock { $0 }.map { Attempt(step: .holder($0), wasSilent: true) }
            return try await next(of: &remaining, for: blob, registry)
        }
        return remaining.remove(at: index)
    }

    /// Makes a peer that has sent an entire blob with the wrong digest verify its copy, and tries it last from now on.
    private func distrust(_ peer: PeerID, for blob: Digest) async {
        reputation.distrust(peer)
        logger.warning(
            "a node sent a corrupt blob and is tried last from now on",
            metadata: ["blob": "\(blob)", "node": "\(dialer.name(of: peer))"])
        await PeerClient(dialer: dialer).reportCorruption(of: blob, to: peer, logger: logger)
    }

    /// Pulls the rest of the blob from one source.
    ///
    /// An owner pulls it for the cluster if it is not stored. Another peer sends it only if it is stored or currently
    /// being pulled from the registry.
    private func pull(
        _ download: BlobDownload, _ attempt: inout Attempt, waitsIfSilent: Bool, registry: SharedSource?
    ) async throws {
        download.enter(attempt.step)
        guard let peer = attempt.step.peer else {
            if let registry { try await pull(download, from: registry) }
            return
        }
        let isOwner = attempt.step == .owner(peer)
        var call = Call(peer: peer, registry: registry, isOwner: isOwner)
        if isOwner || attempt.retries > 0 { call.idleTimeout = Self.idleTimeout }
        let ask: @Sendable () async throws -> Bool = { [call] in try await receive(download, call) }
        if try await waitsIfSilent ? ask() : dialer.whileResponsive(peer, ask) { return }
        attempt.peerHasBlob = true
        // Another node may be free, but a short wait is better than a second pull from the registry.
        let firstWait = registry == nil ? .zero : call.idleTimeout
        // The puller of a saved image is told to try again, so that it does not wait for minutes without a response.
        let laterWait = download.origin.source == .savedImage ? Self.idleTimeout : Self.queueTimeout
        call.queueDeadline = .now + (attempt.retries > 0 ? laterWait : firstWait)
        guard try await receive(download, call) else { throw ShareError.malformed("an unexpected message") }
    }

    // MARK: From the registry

    private func pull(_ download: BlobDownload, from source: SharedSource) async throws {
        let blob = download.blob
        // Skip the bytes that a peer supplied before it failed. The digest check detects any mismatch.
        let skipped = Mutex(download.written)
        let tally = TransferStats.current
        let append: @Sendable ([UInt8]) throws -> Void = { [counters] bytes in
            counters.add(\.registryBytesPulled, UInt64(bytes.count))
            tally?.add(\.registry, Int64(bytes.count))
            let skip = skipped.withLock { left in
                let skip = min(left, Int64(bytes.count))
                left -= skip
                return Int(skip)
            }
            guard skip < bytes.count else { return }
            try download.write(skip == 0 ? bytes : Array(bytes[skip...]))
            source.progress(download.status)
        }
        if Self.isManifest(blob.mediaType) {
            try append(try await source.provider.document(blob, bytesMax: Int(clamping: blob.size)))
        } else {
            try await source.provider.read(blob) { try append($0) }
        }
        guard let sender = source.provider.sender(of: blob.digest) else { return }
        // A repository verifies the digest of what it alone has sent, which includes the skipped bytes.
        proofs.insert(.supplied(blob.digest, by: sender))
    }

    private static func isManifest(_ type: String) -> Bool {
        [MediaType.ociIndex, MediaType.dockerIndex, MediaType.ociManifest, MediaType.dockerManifest].contains(type)
    }

    // MARK: From peers

    /// One request for a blob to a peer.
    private struct Call {
        let peer: PeerID
        let registry: SharedSource?
        let isOwner: Bool
        var idleTimeout = BlobFetcher.holderTimeout
        /// The end of the wait in the queue of the `blob` service; nil for a call of the `image` service.
        var queueDeadline: ContinuousClock.Instant?
    }

    private static func request(
        for blob: Descriptor, from offset: Int64, _ registry: SharedSource?
    ) -> Peerbuild_Peer_V1_ImageMessage.Fetch {
        var fetch = Peerbuild_Peer_V1_ImageMessage.Fetch()
        fetch.blob = Peerbuild_Peer_V1_Blob(blob)
        fetch.offset = UInt64(clamping: offset)
        if let registry {
            fetch.repository = registry.reference.name
            fetch.scope = registry.credentials.scope.path
            fetch.egress = PeerMessage.egress(registry.credentials.egress)
            fetch.settings = registry.credentials.settings?.rawValue ?? 0
        }
        return fetch
    }

    /// Receives the rest of the blob; returns false if the peer has stored it and sends it only through its queue.
    private func receive(_ download: BlobDownload, _ call: Call) async throws -> Bool {
        var fetch = Self.request(for: download.blob, from: download.written, call.registry)
        fetch.pull = call.isOwner
        let mayGetCredentials = dialer.mayGetCredentials(call.peer)
        let credentials = mayGetCredentials ? call.registry?.credentials : nil
        return try await dialer.withStream(call.queueDeadline == nil ? .image : .blob, to: call.peer) { stream in
            try await stream.send(ShareMessage.fetch(fetch).proto)
            var requests = 0
            while true {
                switch try await ShareMessage(from: stream, within: call.idleTimeout) {
                case .data(let bytes):
                    try download.write([UInt8](bytes))
                    counters.add(pulled: Int64(bytes.count), from: call.peer)
                    TransferStats.current?.add(pulled: Int64(bytes.count), from: .node(call.peer))
                    call.registry?.progress(download.status)
                case .waiting: if let deadline = call.queueDeadline, deadline <= .now { throw ShareError.queued }
                case .end: return true
                case .stored: return false
                case .refused(let reason): throw ShareError.refused(reason)
                case let request:
                    requests += 1
                    guard requests <= Self.credentialsRequestsMax else {
                        throw ShareError.malformed("too many requests for credentials")
                    }
                    try await stream.send(Self.reply(to: request, from: credentials).proto)
                }
            }
        }
    }

    /// Answers an owner's request for credentials or a token; `source` is nil if the owner may not get any.
    private static func reply(
        to request: ShareMessage, from source: (any CredentialSource)?
    ) async throws -> ShareMessage {
        switch request {
        case .credentialsHost(let host):
            guard let found = try await source?.credentials(forHost: host) else { return .anonymous(true) }
            return .credentials(
                .with {
                    $0.username = found.username
                    $0.secret = found.secret
                })
        case .tokenRequest(let challenge):
            guard let token = try await source?.token(for: PeerMessage.tokenRequest(challenge)) else {
                return .noToken(true)
            }
            return .token(
                .with {
                    $0.text = token.text
                    $0.lifetimeSeconds = UInt32(clamping: token.lifetimeSeconds)
                })
        default: throw ShareError.malformed("an unexpected message")
        }
    }
}

package import Cluster
package import ClusterModel
package import ContentStore
internal import Foundation
internal import Gossip
package import ImageSource
internal import Interfaces
package import Logging
package import OCI
package import Registry
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// Pulls each registry blob once per cluster, and streams it to other nodes while it is still downloading.
///
/// Cache scopes share a download only if they name the same repository, so no client's registry can delay another scope.
package final class ImageShare: ImageSharing {
    /// The idle timeout for a blob's owner, which sends a keepalive every `keepaliveInterval`.
    ///
    /// It is longer than the time that a link takes to detect a dead peer.
    static let ownerIdleTimeout = Duration.seconds(30)
    /// The timeout for asking whether a node has a blob, to which it responds at once.
    private static let holderTimeout = Duration.seconds(5)
    /// The timeout for asking a node for proofs; without its reply, a blob may be downloaded again.
    private static let proofsTimeout = Duration.seconds(2)
    private static let keepaliveInterval = Duration.seconds(3)
    /// The maximum time that a peer waits for a node which is itself waiting for the blob's owner.
    ///
    /// It breaks the deadlock of two nodes that have different views of the cluster and wait for each other.
    private static let followTimeout = Duration.seconds(6)
    /// The maximum number of credentials and token requests per blob, which allows a few for each mirror and retry.
    private static let credentialsRequestsMax = 64
    /// The number of concurrent transfers beyond which peers' requests are refused.
    private static let inFlightMax = 256

    private let content: ContentStore
    private let registry: RegistryClient
    private let resolutions: ResolutionCache
    private let proofs: BlobProofs
    private let dialer: any PeerDialer
    let counters: RuntimeCounters
    /// The nodes that have sent corrupt blobs or layers.
    let reputation: PeerReputation
    /// Whether the cluster has a key, which is required to send clients' credentials to members.
    ///
    /// Without credentials, members only pull public blobs; this node pulls the others from the registry itself.
    private let hasClusterKey: Bool
    let logger: Logger
    /// The blobs in flight.
    ///
    /// Only a transfer's leader removes or replaces its entry.
    private let transfers = Mutex<[InFlightBlob]>([])
    /// Nil outside a node.
    private let disk: GarbageCollector?

    package init(
        content: ContentStore, registry: RegistryClient, resolutions: ResolutionCache, proofs: BlobProofs,
        dialer: any PeerDialer, counters: RuntimeCounters, reputation: PeerReputation, hasClusterKey: Bool,
        disk: GarbageCollector? = nil, logger: Logger
    ) {
        self.disk = disk
        self.content = content
        self.registry = registry
        self.resolutions = resolutions
        self.proofs = proofs
        self.dialer = dialer
        self.counters = counters
        self.reputation = reputation
        self.hasClusterKey = hasClusterKey
        self.logger = logger
    }

    package func fetchBlob(_ blob: Descriptor, from source: SharedSource) async throws {
        let origin = InFlightBlob.Origin(
            scope: source.credentials.scope, source: [source.reference.name] + (blob.urls ?? []))
        var joinsOtherScopes = true
        while !content.contains(blob.digest) {
            try Task.checkCancellation()
            // An owner on another machine would connect to its own loopback interface instead of this registry.
            let isPrivate = RegistryClient.isLoopback(source.reference.host) && !dialer.sharesLoopback
            let plan = plan(for: blob.digest, skipsOwners: isPrivate)
            let (transfer, isLeader) = try begin(blob, plan, origin, joinsOtherScopes: joinsOtherScopes)
            // If the other pull fails, this build tries itself, because it may have credentials that the other one
            // lacked.
            guard isLeader else {
                _ = try? await transfer.follow(in: origin.scope) { try await transfer.outcome() }
                // Another scope could fail again and again on purpose.
                if transfer.origin.scope != origin.scope { joinsOtherScopes = false }
                continue
            }
            try await lead(transfer, blob, plan, source)
        }
    }

    func plan(for blob: Digest, skipsOwners: Bool) -> SharePlan {
        SharePlan(
            for: blob, own: dialer.selfID, peers: dialer.livePeers.map(\.id), distrusted: reputation.distrustedPeers,
            skipsOwners: skipsOwners)
    }

    /// Returns the blob's transfer, and whether the caller must lead it.
    private func begin(
        _ blob: Descriptor, _ plan: SharePlan, _ origin: InFlightBlob.Origin, joinsOtherScopes: Bool = true
    ) throws -> (transfer: InFlightBlob, isLeader: Bool) {
        let fresh = InFlightBlob(writer: try content.ingest(blob.digest), blob: blob, origin: origin)
        if plan.leadsToRegistry { fresh.enter(.holders) }
        return transfers.withLock { transfers in
            let known = transfers.first {
                $0.blob.digest == blob.digest && $0.serves(origin)
                    && (joinsOtherScopes || $0.origin.scope == origin.scope)
            }
            if let known { return (known, false) }
            transfers.append(fresh)
            return (fresh, true)
        }
    }

    private var isBusy: Bool { transfers.withLock { $0.count >= Self.inFlightMax } }

    package func resolutionFromPeers(
        of reference: Reference, to reader: ResolutionCache.Client
    ) async -> CachedResolution? {
        // A credentials hash allows guessing passwords offline.
        let hashes = hasClusterKey ? reader.credentialHashes.map(\.digest).sorted() : []
        var query = Peerbuild_Peer_V1_ImageMessage.Resolve()
        (query.reference, query.scope) = (reference.description, reader.scope.path)
        query.credentialsHashes = hashes.prefix(ShareMessage.credentialsHashesMax).map { Data($0.bytes) }
        for member in dialer.livePeers where dialer.mayGetCredentials(member.id) {
            let response = try? await dialer.withStream(.image, to: member.id) { stream in
                try await stream.send(ShareMessage.resolve(query).proto)
                return try await next(on: stream, within: Self.holderTimeout)
            }
            guard case .resolution(let found) = response, let blob = try? found.blob.descriptor() else { continue }
            return CachedResolution(
                descriptor: blob, age: .seconds(Int64(found.ageSeconds)), node: "node " + member.metadata.name)
        }
        return nil
    }

    package func fetchProofs(_ wanted: [BlobProof]) async {
        let wanted = wanted.prefix(ShareMessage.proofsMax)
        let query = ShareMessage.proofs(.with { $0.digests = wanted.map { Data($0.digest.bytes) } })
        await withTaskGroup(of: ShareMessage?.self) { group in
            for member in dialer.livePeers {
                group.addTask {
                    try? await withTimeout(Self.proofsTimeout) {
                        try await self.dialer.withStream(.image, to: member.id) { stream in
                            try await stream.send(query.proto)
                            return try ShareMessage(decoding: await stream.receive())
                        }
                    }
                }
            }
            for await reply in group {
                guard case .proofs(let found) = reply else { continue }
                let digests = Set(found.digests)
                for proof in wanted where digests.contains(Data(proof.digest.bytes)) { proofs.insert(proof) }
                if wanted.allSatisfy(proofs.contains) { group.cancelAll() }
            }
        }
    }

    // MARK: Pulling

    /// Tries the sources of the plan until the blob is stored, and removes its transfer before returning.
    ///
    /// When a source fails midway, the next one supplies the rest. If the complete blob has the wrong digest, the pull
    /// restarts from the first byte with one source at a time, which identifies the corrupt source.
    ///
    /// - Throws: the registry's error if there was one, otherwise the first error.
    private func lead(_ first: InFlightBlob, _ blob: Descriptor, _ plan: SharePlan, _ source: SharedSource) async throws
    {
        var transfer = first
        var isStored = false
        defer {
            transfers.withLock { [transfer] in $0.removeAll { $0 === transfer } }
            transfer.writer.abort()
            transfer.end(isStored)
        }
        var attempts = plan.steps[...]
        var isSingleSource = false
        var corruptPeers: Set<PeerID> = []
        var failure: (any Error)?
        while let attempt = attempts.popFirst() {
            if let peer = attempt.peer, corruptPeers.contains(peer) { continue }
            var isSoleSource = false
            do {
                if isSingleSource, transfer.written > 0 { transfer = try restart(transfer, of: blob) }
                isSoleSource = transfer.written == 0
                guard try await pull(blob, attempt, into: transfer, source) else { continue }
                transfer.complete()
                _ = try await BlockingThread.run { [writer = transfer.writer] in
                    try writer.commit(expected: blob.digest)
                }
                isStored = true
                source.progress(
                    ProgressStatus(
                        blob.digest.description, current: transfer.written, total: transfer.written, isDone: true))
                return
            } catch is BlobRestart {
                // A mirror sent corrupt data. Retry with the next mirror or the registry itself.
                transfer = try restart(transfer, of: blob)
                attempts.insert(attempt, at: attempts.startIndex)
            } catch let error as ContentStoreError {
                guard case .digestMismatch = error else { throw error }
                transfer = try restart(transfer, of: blob)
                if isSoleSource, let corruptPeer = attempt.peer {
                    corruptPeers.insert(corruptPeer)
                    distrust(corruptPeer, for: blob)
                    await PeerClient(dialer: dialer).reportCorruption(of: blob.digest, to: corruptPeer, logger: logger)
                }
                if failure == nil { failure = error }
                logger.debug(
                    "the received blob does not match its digest",
                    metadata: ["blob": "\(blob.digest)", "error": "\(error)"])
                guard !isSingleSource else { continue }
                isSingleSource = true
                attempts = self.plan(for: blob.digest, skipsOwners: true).steps[...]
            } catch {
                try Task.checkCancellation()
                if case .registry = attempt { failure = error } else if failure == nil { failure = error }
                logger.debug("cannot pull a blob", metadata: ["blob": "\(blob.digest)", "error": "\(error)"])
            }
        }
        throw failure ?? ShareError.refused("no node has \(blob.digest)")
    }

    /// Replaces a transfer whose data is discarded with an empty one.
    ///
    /// Followers of the old one see a failure.
    private func restart(_ transfer: InFlightBlob, of blob: Descriptor) throws -> InFlightBlob {
        let fresh = InFlightBlob(writer: try content.ingest(blob.digest), blob: blob, origin: transfer.origin)
        fresh.enter(.holders)
        transfers.withLock { $0 = $0.map { $0 === transfer ? fresh : $0 } }
        transfer.writer.abort()
        transfer.end(false)
        return fresh
    }

    /// Records that a peer sent an entire blob with the wrong digest and reported success.
    private func distrust(_ corruptPeer: PeerID, for blob: Descriptor) {
        reputation.distrust(corruptPeer)
        logger.warning(
            "a node sent a corrupt blob and is tried last from now on",
            metadata: ["blob": "\(blob.digest)", "node": "\(dialer.name(of: corruptPeer))"])
    }

    /// Pulls the rest of the blob; returns false if the source does not have it.
    private func pull(
        _ blob: Descriptor, _ attempt: SharePlan.Step, into transfer: InFlightBlob, _ source: SharedSource
    ) async throws -> Bool {
        switch attempt {
        case .owner(let peer):
            transfer.enter(.owner)
            try await pull(blob, from: peer, isOwner: true, into: transfer, source)
        case .registry:
            transfer.enter(.registry)
            try await pullFromRegistry(blob, into: transfer, source)
        case .holder(let peer):
            transfer.enter(.holders)
            guard dialer.isLive(peer) else { return false }
            do {
                try await pull(blob, from: peer, isOwner: false, into: transfer, source)
            } catch let error as ContentStoreError {
                throw error
            } catch {
                try Task.checkCancellation()
                return false
            }
        }
        return true
    }

    // MARK: From the registry

    private func pullFromRegistry(_ blob: Descriptor, into transfer: InFlightBlob, _ source: SharedSource) async throws
    {
        let isDocument = Self.isManifest(blob.mediaType)
        // Skip the bytes that a peer supplied before it failed. The digest check detects any mismatch.
        let skipped = Mutex(transfer.written)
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
            try transfer.write(skip == 0 ? bytes : Array(bytes[skip...]))
            source.progress(transfer.status)
        }
        if isDocument {
            try append(try await source.provider.document(blob, bytesMax: Int(clamping: blob.size)))
        } else {
            try await source.provider.read(blob) { try append($0) }
        }
        guard !source.provider.hasUsedForeignCredentials else { return }
        // A repository verifies the digest of what it alone has sent, which includes the skipped bytes.
        proofs.insert(.supplied(blob.digest, by: source.reference.name))
    }

    private static func isManifest(_ type: String) -> Bool {
        [MediaType.ociIndex, MediaType.dockerIndex, MediaType.ociManifest, MediaType.dockerManifest].contains(type)
    }

    // MARK: From peers

    /// Pulls the rest of the blob from a peer.
    ///
    /// An owner pulls it for the cluster if it is not stored. Another peer sends it only if it is stored or currently
    /// being pulled from the registry.
    private func pull(
        _ blob: Descriptor, from peer: PeerID, isOwner: Bool, into transfer: InFlightBlob, _ source: SharedSource
    ) async throws {
        try await dialer.withStream(.image, to: peer) { stream in
            var fetch = Peerbuild_Peer_V1_ImageMessage.Fetch()
            (fetch.pull, fetch.blob) = (isOwner, Peerbuild_Peer_V1_Blob(blob))
            (fetch.offset, fetch.repository) = (UInt64(transfer.written), source.reference.name)
            (fetch.scope, fetch.egress) = (source.credentials.scope.path, PeerMessage.egress(source.credentials.egress))
            let sendsCredentials = hasClusterKey && dialer.mayGetCredentials(peer)
            try await stream.send(ShareMessage.fetch(fetch).proto)
            var requests = 0
            while true {
                switch try await next(on: stream, within: isOwner ? Self.ownerIdleTimeout : Self.holderTimeout) {
                case .data(let bytes):
                    try transfer.write([UInt8](bytes))
                    counters.add(pulled: Int64(bytes.count), from: peer)
                    TransferStats.current?.add(pulled: Int64(bytes.count), from: peer)
                    source.progress(transfer.status)
                case .waiting: continue
                case .credentialsHost(let host):
                    requests += 1
                    guard requests <= Self.credentialsRequestsMax else {
                        throw ShareError.malformed("too many requests for credentials")
                    }
                    var reply = ShareMessage.anonymous(true).proto
                    if sendsCredentials, let found = try await source.credentials.credentials(forHost: host) {
                        reply.credentials = .with { ($0.username, $0.secret) = (found.username, found.secret) }
                    }
                    try await stream.send(reply)
                case .tokenRequest(let request):
                    requests += 1
                    guard requests <= Self.credentialsRequestsMax else {
                        throw ShareError.malformed("too many requests for tokens")
                    }
                    var reply = ShareMessage.noToken(true).proto
                    let challenge = PeerMessage.tokenRequest(request)
                    if sendsCredentials, let token = try await source.credentials.token(for: challenge) {
                        reply.token.text = token.text
                        reply.token.lifetimeSeconds = UInt32(clamping: token.lifetimeSeconds)
                    }
                    try await stream.send(reply)
                case .end: return
                case .refused(let reason): throw ShareError.refused(reason)
                default: throw ShareError.malformed("an unexpected message")
                }
            }
        }
    }

    private func next(on stream: any PeerStream, within timeout: Duration) async throws -> ShareMessage {
        let bytes = try await withTimeout(timeout, orThrow: ShareError.stalled) { try await stream.receive() }
        return try ShareMessage(decoding: bytes)
    }

    // MARK: Serving peers

    /// Serves one request for a blob, for a recent resolution of a reference, or for proofs.
    package func serve(_ stream: any PeerStream) async throws {
        guard let first = try await stream.receive() else { return }
        switch try ShareMessage(decoding: first) {
        case .fetch(let fetch): try await serve(fetch, stream)
        case .resolve(let query): try await resolve(query, stream)
        case .proofs(var query):
            query.digests = try query.digests.filter { proofs.contains(BlobProof(digest: try PeerMessage.digest($0))) }
            try await stream.send(ShareMessage.proofs(query).proto)
        default: throw PeerCallError.malformed("an unexpected message")
        }
        await stream.finish()
    }

    private func serve(_ fetch: Peerbuild_Peer_V1_ImageMessage.Fetch, _ stream: any PeerStream) async throws {
        let blob = try fetch.blob.descriptor()
        guard let offset = Int64(exactly: fetch.offset), offset <= blob.size else {
            return try await refuse("offset \(fetch.offset) exceeds the blob's \(blob.size) bytes", stream)
        }
        if content.contains(blob.digest) { return try await send(blob.digest, from: offset, on: stream) }
        let origin = InFlightBlob.Origin(scope: try PeerMessage.scope(fetch.scope), source: [fetch.repository])
        if let transfer = transfers.withLock({ $0.first { $0.blob.digest == blob.digest && $0.serves(origin) } }) {
            let isArriving = transfer.isFromRegistry && (transfer.written > 0 || transfer.origin.scope == origin.scope)
            // After a stall, the requester tries its next source.
            return try await transfer.follow(in: origin.scope) { [self] in
                guard fetch.pull ? await becomesFollowable(transfer) : isArriving else {
                    return try await refuse("it is still waiting for the blob", stream)
                }
                try await follow(transfer, blob.digest, from: offset, stream)
            }
        }
        guard fetch.pull else { return try await refuse("it does not have the blob", stream) }
        guard !isBusy else { return try await refuse("it is busy", stream) }
        let hasPulled = try await content.charging(disk?.account(of: origin.scope)) {
            try await pull(blob, for: fetch, origin, from: offset, stream)
        }
        if !hasPulled { try await serve(fetch, stream) }
    }

    /// Pulls a blob as its owner and sends it; returns false if another transfer has just begun.
    private func pull(
        _ blob: Descriptor, for fetch: Peerbuild_Peer_V1_ImageMessage.Fetch, _ origin: InFlightBlob.Origin,
        from offset: Int64, _ stream: any PeerStream
    ) async throws -> Bool {
        let reference = try Reference(parsing: "\(fetch.repository)@\(blob.digest)")
        let credentials = RequesterCredentials(
            stream: stream, scope: origin.scope, egress: PeerMessage.egress(fetch.egress))
        let plan = plan(for: blob.digest, skipsOwners: true)
        let (transfer, isLeader) = try begin(blob, plan, origin)
        guard isLeader else { return false }
        let source = SharedSource(
            reference: reference,
            provider: RegistryBlobs(registry.repository(of: reference, credentials: credentials)),
            credentials: credentials)
        // The pull continues if this requester disconnects, because others may be following it.
        async let led: Void = lead(transfer, blob, plan, source)
        async let followed: Void = follow(transfer, blob.digest, from: offset, stream)
        do { try await led } catch { logger.debug("cannot pull a blob for a peer", metadata: ["error": "\(error)"]) }
        try await followed
        return true
    }

    /// Whether a transfer can be followed within `followTimeout`.
    private func becomesFollowable(_ transfer: InFlightBlob) async -> Bool {
        (try? await withTimeout(Self.followTimeout) { try await transfer.waitUntilFollowable() }) != nil
    }

    private func refuse(_ reason: String, _ stream: any PeerStream) async throws {
        let text = String(decoding: reason.utf8.filter { $0 >= 32 }.prefix(512), as: UTF8.self)
        try await stream.send(ShareMessage.refused(text).proto)
    }

    /// Sends the rest of a stored blob.
    private func send(_ digest: Digest, from offset: Int64, on stream: any PeerStream) async throws {
        let reader = try content.reader(of: digest)
        var position = offset
        while position < reader.size {
            let bytes = try reader.bytes(at: position, count: ShareMessage.payloadBytesMax)
            position += Int64(bytes.count)
            try await send(bytes, on: stream)
        }
        try await stream.send(ShareMessage.end(true).proto)
    }

    private func send(_ bytes: [UInt8], on stream: any PeerStream) async throws {
        try await stream.send(ShareMessage.data(Data(bytes)).proto)
        counters.add(\.layerBytesServed, UInt64(bytes.count))
    }

    /// Sends a blob while it is downloading.
    private func follow(
        _ transfer: InFlightBlob, _ blob: Digest, from offset: Int64, _ stream: any PeerStream
    ) async throws {
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask {
                while true {
                    try await stream.send(ShareMessage.waiting(true).proto)
                    try await Task.sleep(for: Self.keepaliveInterval)
                }
            }
            defer { group.cancelAll() }
            var position = offset
            while true {
                let outcome = await transfer.progress(beyond: position)
                try Task.checkCancellation()
                if outcome == false { return try await refuse("it could not pull the blob", stream) }
                if outcome == true { return try await send(blob, from: position, on: stream) }
                guard let bytes = try transfer.writer.bytes(at: position, count: ShareMessage.payloadBytesMax) else {
                    _ = try await transfer.outcome()
                    continue
                }
                if bytes.isEmpty { continue }
                position += Int64(bytes.count)
                try await send(bytes, on: stream)
            }
        }
    }

    /// Sends a recent resolution of a reference that was public or used the requester's credentials.
    private func resolve(_ query: Peerbuild_Peer_V1_ImageMessage.Resolve, _ stream: any PeerStream) async throws {
        let hashes = try query.credentialsHashes.map { CredentialsHash(digest: try PeerMessage.digest($0)) }
        let scope = try PeerMessage.scope(query.scope)
        let reader = ResolutionCache.Client(
            credentialHashes: Set(hashes), scope: scope, hasNodeCredentials: registry.allowsNodeCredentials(in: scope))
        guard let recent = await resolutions.recent(try Reference(parsing: query.reference), to: reader) else {
            return try await refuse("it has not resolved the reference for these credentials", stream)
        }
        var reply = Peerbuild_Peer_V1_ImageMessage()
        reply.resolution.blob = Peerbuild_Peer_V1_Blob(recent.descriptor)
        reply.resolution.ageSeconds = UInt32(clamping: recent.age.components.seconds)
        try await stream.send(reply)
    }
}

/// The credentials of the requesting peer's build, which are requested from that peer when the registry needs them.
private struct RequesterCredentials: CredentialSource {
    let stream: any PeerStream
    let scope: CacheScope
    let egress: [EgressRules]

    func credentials(forHost host: String) async throws -> RegistryCredentials? {
        switch try await reply(to: .credentialsHost(host)) {
        case .credentials(let found): RegistryCredentials(username: found.username, secret: found.secret)
        case .anonymous: nil
        default: throw ShareError.malformed("an unexpected response to a request for credentials")
        }
    }

    func token(for request: RegistryTokenRequest) async throws -> RegistryToken? {
        switch try await reply(to: .tokenRequest(PeerMessage.tokenRequest(request))) {
        case .token(let token): RegistryToken(text: token.text, lifetimeSeconds: Int64(token.lifetimeSeconds))
        case .noToken: nil
        default: throw ShareError.malformed("an unexpected response to a request for a token")
        }
    }

    private func reply(to message: ShareMessage) async throws -> ShareMessage {
        try await stream.send(message.proto)
        return try ShareMessage(decoding: await stream.receive())
    }
}

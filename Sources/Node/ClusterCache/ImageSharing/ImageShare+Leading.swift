internal import ClusterModel
internal import ContentStore
internal import ImageSource
internal import Logging
internal import OCI
internal import Cluster
internal import Interfaces
internal import Registry
internal import Synchronization
internal import Tasks
internal import Worker

/// One source of a blob that is tried.
private enum Attempt {
    case owner(PeerID)
    case holder(PeerID)
    case registry

    static func all(of plan: SharePlan) -> [Attempt] {
        plan.steps.flatMap { step -> [Attempt] in
            switch step {
            case .owner(let peer): [.owner(peer)]
            case .holders(let peers): peers.map(Attempt.holder)
            case .registry: [.registry]
            }
        }
    }

    /// What a flight does meanwhile.
    var phase: InFlightBlob.Phase {
        switch self {
        case .owner: .owner
        case .holder: .holders
        case .registry: .registry
        }
    }

    var peer: PeerID? {
        switch self {
        case .owner(let peer), .holder(let peer): peer
        case .registry: nil
        }
    }
}

/// Leads a blob's way to this node.
extension ImageShare {
    /// Takes the steps of the plan until the blob is here; no flight of it is left when this returns.
    ///
    /// What has come is kept when a source breaks off, and the next one gives the rest. When all of it is not the blob,
    /// the pull begins again at the first byte, with one source at a time, so that it is known who gives wrong bytes.
    ///
    /// - Throws: the registry's word, if it had one.
    func lead(_ first: InFlightBlob, _ blob: Descriptor, _ plan: SharePlan, _ source: SharedSource) async throws {
        var transfer = first
        var isStored = false
        defer {
            transfers.withLock { $0[blob.digest] = nil }
            transfer.writer.abort()
            transfer.end(isStored)
        }
        var attempts = Attempt.all(of: plan)[...]
        var isSingleSource = false
        var corruptPeers: Set<PeerID> = []
        var failure: (any Error)?
        while let attempt = attempts.popFirst() {
            if let peer = attempt.peer, corruptPeers.contains(peer) { continue }
            var isSoleSource = false
            do {
                if isSingleSource, transfer.written > 0 { transfer = try restart(transfer, of: blob) }
                isSoleSource = transfer.written == 0
                transfer.enter(attempt.phase)
                guard try await pull(blob, attempt, into: transfer, source) else { continue }
                try transfer.writer.commit(expected: blob.digest)
                isStored = true
                source.progress(ProgressStatus(blob.digest.description, current: transfer.written, total: transfer.written, isDone: true))
                return
            } catch is BlobRestart {
                // A mirror's bytes were wrong: the next one, or the registry itself, gives others.
                transfer = try restart(transfer, of: blob)
                attempts.insert(attempt, at: attempts.startIndex)
            } catch let error as ContentStoreError where error.isWrongContent {
                transfer = try restart(transfer, of: blob)
                if isSoleSource, let corruptPeer = attempt.peer {
                    corruptPeers.insert(corruptPeer)
                    distrust(corruptPeer, for: blob)
                    await PeerClient(dialer: dialer).reportCorruption(of: blob.digest, to: corruptPeer, logger: logger)
                }
                if failure == nil { failure = error }
                logger.debug(
                    "the received bytes are not the blob", metadata: ["blob": "\(blob.digest)", "error": "\(error)"])
                guard !isSingleSource else { continue }
                isSingleSource = true
                attempts = Attempt.all(of: self.plan(for: blob.digest, skipsOwners: true))[...]
            } catch let error as ContentStoreError {
                throw error
            } catch {
                try Task.checkCancellation()
                if case .registry = attempt { failure = error } else if failure == nil { failure = error }
                logger.debug("cannot get a blob", metadata: ["blob": "\(blob.digest)", "error": "\(error)"])
            }
        }
        throw failure ?? ShareError.refused("no node has \(blob.digest)")
    }

    /// Puts an empty flight in the place of one whose bytes are not kept; who follows that one hears that it failed.
    private func restart(_ transfer: InFlightBlob, of blob: Descriptor) throws -> InFlightBlob {
        let fresh = InFlightBlob(writer: try content.ingest(), bytesMax: blob.size)
        fresh.enter(.holders)
        transfers.withLock { $0[blob.digest] = fresh }
        transfer.writer.abort()
        transfer.end(false)
        return fresh
    }

    /// Notes that a peer gave all bytes of a wrong blob, first to last, and said that it was done.
    private func distrust(_ corruptPeer: PeerID, for blob: Descriptor) {
        reputation.distrust(corruptPeer)
        logger.warning(
            "a node sent wrong bytes for a blob and is asked last from now on",
            metadata: ["blob": "\(blob.digest)", "node": "\(dialer.name(of: corruptPeer))"])
    }

    /// Pulls the rest of the blob; false when the source does not have it.
    private func pull(
        _ blob: Descriptor, _ attempt: Attempt, into transfer: InFlightBlob, _ source: SharedSource
    ) async throws -> Bool {
        switch attempt {
        case .owner(let peer): try await pull(blob, .get, from: peer, into: transfer, source)
        case .registry: try await pullFromRegistry(blob, into: transfer, source)
        case .holder(let peer):
            guard dialer.isLive(peer) else { return false }
            do {
                try await pull(blob, .hold, from: peer, into: transfer, source)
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

    private func pullFromRegistry(_ blob: Descriptor, into transfer: InFlightBlob, _ source: SharedSource) async throws {
        let isDocument = Self.isManifest(blob.mediaType)
        // What a peer gave before it failed is the same bytes, or the digest tells.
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
            source.progress(ProgressStatus(blob.digest.description, current: transfer.written, total: max(blob.size, transfer.written)))
        }
        if isDocument {
            try append(try await source.provider.document(blob, bytesMax: Int(clamping: blob.size)))
        } else {
            try await source.provider.read(blob) { try append($0) }
        }
    }

    private static func isManifest(_ type: String) -> Bool {
        [MediaType.ociIndex, MediaType.dockerIndex, MediaType.ociManifest, MediaType.dockerManifest].contains(type)
    }

    // MARK: From peers

    private func pull(
        _ blob: Descriptor, _ mode: ShareMessage.Mode, from peer: PeerID, into transfer: InFlightBlob,
        _ source: SharedSource
    ) async throws {
        try await dialer.withStream(.image, to: peer) {
            try await pull(blob, mode, on: $0, from: peer, into: transfer, source)
        }
    }

    private func pull(
        _ blob: Descriptor, _ mode: ShareMessage.Mode, on stream: any PeerStream, from peer: PeerID,
        into transfer: InFlightBlob, _ source: SharedSource
    ) async throws {
        let fetch = ShareMessage.Fetch(
            mode: mode, blob: blob, offset: UInt64(transfer.written), repository: source.reference.name)
        try await stream.send(ShareMessage.fetch(fetch).proto)
        let timeout = mode == .get ? Self.ownerIdleTimeout : Self.holderTimeout
        var requests = 0
        while true {
            switch try await next(on: stream, within: timeout) {
            case .bytes(let bytes):
                try transfer.write(bytes)
                counters.add(pulled: Int64(bytes.count), from: peer)
                TransferStats.current?.add(pulled: Int64(bytes.count), from: peer)
                source.progress(ProgressStatus(blob.digest.description, current: transfer.written, total: max(blob.size, transfer.written)))
            case .waiting: continue
            case .credentialsRequest(let host):
                requests += 1
                guard requests <= Self.credentialsRequestsMax else { throw ShareError.malformed("too many questions for logins") }
                let login = hasClusterKey ? try await source.credentials.credentials(forHost: host) : nil
                try await stream.send(ShareMessage.login(login).proto)
            case .tokenRequest(let request):
                requests += 1
                guard requests <= Self.credentialsRequestsMax else { throw ShareError.malformed("too many requests for tokens") }
                let token = hasClusterKey ? try await source.credentials.token(for: request) : nil
                try await stream.send(ShareMessage.token(token).proto)
            case .end: return
            case .refused(let reason): throw ShareError.refused(reason)
            case .fetch, .login, .token, .resolve, .resolution: throw ShareError.malformed("a message out of turn")
            }
        }
    }

    func next(on stream: any PeerStream, within timeout: Duration) async throws -> ShareMessage {
        let bytes = try await withTimeout(timeout, orThrow: ShareError.stalled) { try await stream.receive() }
        guard let bytes else { throw ShareError.ended }
        return try ShareMessage(decoding: bytes)
    }
}

extension ContentStoreError {
    fileprivate var isWrongContent: Bool { if case .digestMismatch = self { true } else { false } }
}

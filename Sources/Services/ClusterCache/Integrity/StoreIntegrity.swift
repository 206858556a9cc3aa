package import CacheMap
internal import CacheRecords
package import Cluster
package import ClusterModel
internal import ContentStore
internal import Foundation
internal import Interfaces
package import Logging
package import OCI
internal import Snapshots
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

extension PeerService {
    /// Reports that a holder sent wrong bytes; it replies after it has verified its copy.
    package static let corruption = Self("corruption")
}

/// Verifies a node's layers and blobs, quarantines corrupt ones, and revokes the results that were built on them.
///
/// It does not replace the data: a quarantined layer is missing like an evicted one, so whatever needs it next fetches
/// a replica or runs its step again. See docs/dev/decisions/004-integrity.md.
package final class StoreIntegrity: NodeComponent {
    /// The maximum number of attempts of work whose blobs turn out to be corrupt; each one packs them again.
    private static let blobAttemptsMax = 4

    let snapshots: SnapshotStore
    let blobs: ContentStore
    let log: VerificationLog
    let logger: Logger
    package let corruption: CorruptionLog
    /// The build for which each build context was last verified.
    let verifiedContexts = Mutex(BoundedCache<Digest, BuildID>(capacity: verifiedContextsMax))
    private let records: RecordIndex
    private let dialer: any PeerDialer
    private let jobs: TaskRegistry
    /// Repairs run one at a time.
    private let repairs = KeyedLock<NoKey>()

    package init(
        stores: NodeStores, records: RecordIndex, dialer: any PeerDialer, jobs: TaskRegistry, logger: Logger
    ) throws {
        snapshots = stores.snapshots
        blobs = stores.blobs
        corruption = stores.corruption
        log = try VerificationLog(in: stores.records)
        self.records = records
        self.dialer = dialer
        self.jobs = jobs
        self.logger = logger
    }

    // MARK: Reporting

    /// A number that changes whenever this node quarantines a layer or reports corrupt data to a peer.
    ///
    /// Results that were looked up before it changed may have been revoked.
    package var incidents: Int { snapshots.quarantineCount + corruption.counts.reports }

    // MARK: Verifying

    /// Verifies layers and repairs the store if some are corrupt; returns whether all are present and intact.
    ///
    /// When it returns, the results that were built on corrupt layers have been revoked.
    /// - Throws: `SnapshotError` if a layer cannot be checked, `CancellationError`.
    @discardableResult
    package func verify(_ layers: [Digest]) async throws -> Bool {
        guard !layers.isEmpty else { return true }
        let damaged = try await BlockingThread.run { [self] in try findDamage(in: layers) }
        guard !damaged.isEmpty else { return true }
        let count = snapshots.quarantineCount
        try await repair(damaged.map(\.layer))
        return layers.allSatisfy(snapshots.contains) && !snapshots.hasQuarantined(anyOf: layers, since: count)
    }

    /// Verifies those of the layers that steps have read since their last verification.
    ///
    /// Afterwards, nothing could show that a result was built on a damaged file. The readers of a layer that cannot be
    /// checked are revoked.
    func verifyBeforeEviction(_ layers: [Digest]) async throws {
        for layer in Set((try? log.layersWithReaders()) ?? []).intersection(layers).sorted() {
            do { try await verify([layer]) } catch {
                try Task.checkCancellation()
                await revoke(Set(scheduleRevocations(for: layer)))
            }
        }
    }

    /// Verifies snapshots that the caller has pinned, and then runs `send`, which passes their files to a client.
    ///
    /// - Throws: `CorruptDataError` before `send` starts; `BuildError` if a layer was quarantined while `send` read it.
    package func sending<Value>(_ trees: [LayerChain], _ send: () async throws -> Value) async throws -> Value {
        let count = snapshots.quarantineCount
        let layers = Set(trees.flatMap(\.layers).map(\.id)).sorted()
        guard try await verify(layers) else { throw CorruptDataError() }
        let substitutes = try await checking {
            try trees.flatMap { try LayerVerifier(of: snapshots).substitutes(in: $0, chargedTo: .current) }
        }
        guard try await verify(substitutes), !snapshots.hasQuarantined(anyOf: layers, since: count) else {
            throw CorruptDataError()
        }
        let value = try await send()
        guard !snapshots.hasQuarantined(anyOf: layers + substitutes, since: count) else {
            throw BuildError("a layer of the result was found to be corrupt during the export; run the build again")
        }
        return value
    }

    /// Runs work that verifies what it reads and can be repeated, such as packing layers or pushing blobs.
    ///
    /// The work is retried if it fails after a corrupt blob was deleted.
    /// - Throws: `CorruptDataError` if it fails and a layer was quarantined; otherwise the error of `work`.
    package func checking<Value>(_ work: () async throws -> Value) async throws -> Value {
        var attempts = 0
        while true {
            let (layers, blobs) = (snapshots.quarantineCount, corruption.counts.found[.blob])
            do { return try await work() } catch {
                try Task.checkCancellation()
                if case SnapshotError.corruptLayer(let layer, _) = error { try await verify([layer]) }
                guard snapshots.quarantineCount == layers else { throw CorruptDataError() }
                attempts += 1
                guard corruption.counts.found[.blob] != blobs, attempts < Self.blobAttemptsMax else { throw error }
            }
        }
    }

    /// Verifies layers on the calling thread and records the intact ones; a missing layer counts as corrupt.
    func findDamage(
        in layers: [Digest], pause: ((Int64) throws -> Void)? = nil
    ) throws -> [(layer: Digest, description: String)] {
        let lastRead = (try? log.lastRead()) ?? 0
        var intact: [Digest] = []
        var damaged: [(layer: Digest, description: String)] = []
        for layer in layers {
            do {
                try LayerVerifier(of: snapshots).verify(layer, pause: pause)
                intact.append(layer)
            } catch let error as SnapshotError {
                switch error {
                case .corruptLayer, .unknownLayer: damaged.append((layer, error.description))
                default: throw error
                }
            }
        }
        recordVerified(intact, lastRead: lastRead)
        return damaged
    }

    func recordVerified(_ digests: [Digest], lastRead: Int64) {
        // On a full disk this fails, and the data is verified again sooner than necessary.
        try? log.recordVerified(digests, at: UnixTime.seconds, lastRead: lastRead)
    }

    // MARK: Repairing

    /// Waits until the repairs that have started so far have ended.
    package func waitForRepairs() async throws { try await repairs.withLock {} }

    /// Quarantines those of `suspects` that are corrupt, and finishes all scheduled revocations.
    ///
    /// The repair continues if the caller is cancelled.
    func repair(_ suspects: [Digest]) async throws {
        let (ticket, done) = (repairs.request(), Promise<Void>())
        jobs.start { [self] in
            defer { ticket.release() }
            try? await ticket.wait()
            await revoke(await quarantine(suspects))
            done.fulfil(())
        }
        try await done.value
    }

    /// Returns the keys of the steps that have read the quarantined layers.
    private func quarantine(_ suspects: [Digest]) async -> Set<CacheKey> {
        let readers = Mutex<Set<CacheKey>>([])
        @Sendable func revokeReaders(of layer: Digest) {
            let keys = scheduleRevocations(for: layer)
            readers.withLock { $0.formUnion(keys) }
        }
        for layer in suspects where (try? snapshots.pin([layer])) != nil {
            defer { snapshots.unpin([layer]) }
            do {
                // Verify again now that it is pinned: an earlier repair may have replaced the corrupt layer.
                guard let damage = try await BlockingThread.run({ [self] in try findDamage(in: [layer]) }).first
                else { continue }
                let layers = try await LayerInspector(of: snapshots).quarantine(layer, willRemove: revokeReaders)
                // Include steps that finished in the meantime.
                layers.forEach(revokeReaders)
                corruption.record(.layer, damage.description)
            } catch {
                logger.error("cannot quarantine a layer", metadata: ["layer": "\(layer)", "error": "\(error)"])
            }
        }
        return readers.withLock { $0 }
    }

    /// Returns the readers of a layer, so that they are revoked even if the disk is too full to schedule that.
    private func scheduleRevocations(for layer: Digest) -> [CacheKey] {
        var readers: [CacheKey] = []
        do {
            readers = try log.readers(of: layer)
            try log.scheduleRevocations(for: layer)
        } catch {
            logger.error("cannot schedule revocations", metadata: ["layer": "\(layer)", "error": "\(error)"])
        }
        return readers
    }

    /// Revokes `keys` and all keys whose revocation is scheduled.
    func revoke(_ keys: Set<CacheKey>) async {
        let all = Array(keys.union((try? log.pendingRevocations()) ?? []))
        guard !all.isEmpty else { return }
        await records.revoke(all.sorted())
        // A node that is stopping repeats the revocation at its next start, as does one that cannot write.
        if !Task.isCancelled { try? log.finishRevocations(of: all) }
        corruption.state.withLock { $0.revoked += UInt64(all.count) }
        logger.warning("results that were built on corrupt data were revoked", metadata: ["keys": "\(all.count)"])
    }

    // MARK: Peers

    package func register(in services: inout PeerServiceRegistry) {
        services.register(unary: .corruption) { (request: Peerbuild_Peer_V1_PullRequest, peer) in
            try await self.verifyReported(try PeerMessage.digest(request.digest), by: peer)
            return Google_Protobuf_Empty()
        }
    }

    /// Reports to holders that they sent corrupt data, and waits until they have verified their replicas or timed out.
    func report(_ digest: Digest, to holders: Set<PeerID>) async {
        for holder in holders {
            corruption.state.withLock { $0.reports += 1 }
            await PeerClient(dialer: dialer).reportCorruption(of: digest, to: holder, logger: logger)
        }
    }

    /// Handles a peer's corruption report.
    ///
    /// Nothing is quarantined unless this node confirms the corruption itself.
    package func verifyReported(_ digest: Digest, by peer: PeerID) async throws {
        logger.warning(
            "a peer received corrupt data from this node",
            metadata: ["digest": "\(digest)", "node": "\(dialer.name(of: peer))"])
        _ = try await blobs.hasIntact(digest)
        try await verify([digest])
    }
}

/// The integrity of step inputs.
///
/// They are not verified before each step, which would cost a pass over the base image. Instead the node records which
/// step read which layer, so that the result can be revoked if the layer turns out to be corrupt.
extension StoreIntegrity {
    /// The maximum size of the inputs that are verified after a step has failed, which delays the error by about a
    /// second.
    private static let bytesAfterFailureMax: Int64 = 1 << 30
    private static let verifiedContextsMax = 1_024

    /// Runs the operation of a step whose `inputs` are pinned, and records that the results of `keys` have read them.
    ///
    /// With `build`, the build contexts among the inputs are verified first.
    ///
    /// - Throws: `CorruptDataError` if an input was corrupt, whether or not the operation failed; otherwise its error.
    package func reading<Value>(
        _ inputs: [LayerDescriptor], for keys: [CacheKey], verifyingContextsOf build: BuildID?,
        _ operation: () async throws -> Value
    ) async throws -> Value {
        let layers = Set(inputs.map(\.id)).sorted()
        let count = snapshots.quarantineCount
        if let build { try await verifyContexts(among: inputs, for: build) }
        guard layers.allSatisfy(snapshots.contains) else { throw CorruptDataError() }
        let value: Value
        do { value = try await operation() } catch {
            guard !Task.isCancelled else { throw error }
            // The error may name an earlier copy of the step's own layer.
            let suspects = Self.suspects(among: inputs, after: error)
            _ = try? await verify(suspects)
            throw snapshots.hasQuarantined(anyOf: layers + suspects, since: count) ? CorruptDataError() : error
        }
        try log.recordReads(of: layers, by: keys)
        guard !snapshots.hasQuarantined(anyOf: layers, since: count) else { throw CorruptDataError() }
        return value
    }

    /// Verifies the inputs that neither a step nor an image has produced, once per build.
    private func verifyContexts(among inputs: [LayerDescriptor], for build: BuildID) async throws {
        let contexts = verifiedContexts.withLock { verified in
            Set(inputs.filter { $0.blob == nil && $0.created == nil }.map(\.id))
                .filter { verified[$0] != build }.sorted()
        }
        guard try await verify(contexts) else { throw CorruptDataError() }
        verifiedContexts.withLock { verified in
            for layer in contexts { verified[layer] = build }
        }
    }

    /// Returns the layers to verify after a failure: the one that the error names, or else the inputs that fit the
    /// limit.
    private static func suspects(among inputs: [LayerDescriptor], after error: any Error) -> [Digest] {
        if case SnapshotError.corruptLayer(let layer, _) = error { return [layer] }
        var budget = bytesAfterFailureMax
        var layers: Set<Digest> = []
        for layer in inputs.sorted(by: { $0.bytes < $1.bytes }) where layer.bytes <= budget {
            if layers.insert(layer.id).inserted { budget -= layer.bytes }
        }
        return layers.sorted()
    }
}

/// Work used data that has since been quarantined or revoked, so it must start again from its inputs.
package struct CorruptDataError: Error, CustomStringConvertible {
    /// Each attempt replaces all corrupt data that it finds; if there is always more, the disk is failing.
    private static let attemptsMax = 4

    package init() {}

    package var description: String {
        "stored data of the result is corrupt; see `peerbuild status` and the node's log, and check its disk and memory"
    }

    /// Runs `work` again when it throws this error; `isRetry` is false for the first attempt.
    package static func retrying<Value>(_ work: (_ isRetry: Bool) async throws -> Value) async throws -> Value {
        for attempt in 0..<attemptsMax - 1 {
            do { return try await work(attempt > 0) } catch is CorruptDataError { try Task.checkCancellation() }
        }
        return try await work(true)
    }
}

extension PeerClient {
    /// Reports to a holder that it sent wrong bytes for a layer or blob, and waits until it has verified its copy.
    ///
    /// A failure is only logged, because the holder's scrub finds the corruption too.
    package func reportCorruption(of digest: Digest, to peer: PeerID, logger: Logger) async {
        let request = Peerbuild_Peer_V1_PullRequest.with { $0.digest = Data(digest.bytes) }
        do {
            let _: Google_Protobuf_Empty = try await dialer.call(
                .corruption, at: peer, request, timeout: Self.contentTimeout)
        } catch {
            logger.info(
                "cannot report corrupt data to its holder",
                metadata: ["digest": "\(digest)", "node": "\(dialer.name(of: peer))", "error": "\(error)"])
        }
    }
}

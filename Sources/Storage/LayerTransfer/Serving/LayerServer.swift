package import ClusterModel
package import OCI
package import Snapshots
internal import Tasks
package import Transfer

/// Serves this node's layers to peers.
package struct LayerServer: Sendable {
    private let store: SnapshotStore
    /// The timeouts for pullers.
    private let limits: TransferLimits

    package init(of store: SnapshotStore, limits: TransferLimits = TransferLimits()) {
        self.store = store
        self.limits = limits
    }

    /// Serves a peer's requests for a layer's manifest and chunks.
    ///
    /// The next pack is read and compressed while the previous one is sent, so two packs are in memory. The layer is
    /// pinned meanwhile, so an idle peer is disconnected. `counting` receives the content bytes sent. `onReadFailure`
    /// runs before the peer is notified that the layer is unreadable.
    ///
    /// - Throws: `TransferError` if the peer violates the protocol or is idle; the stream's errors; `SnapshotError`.
    package func serve(
        _ id: Digest, on stream: any PeerStream, counting: @escaping @Sendable (Int64) -> Void = { _ in },
        onReadFailure: @Sendable () async -> Void = {}
    ) async throws {
        do { try store.pin([id]) } catch {
            try await stream.send(TransferMessage.failure("\(error)").encoded())
            await stream.finish()
            throw error
        }
        defer { store.unpin([id]) }
        do {
            try await withStallGuard(on: stream, limits.whileServing, failure: .idle(limits.servingIdleTimeout)) {
                try await answer(id, on: stream, $0, counting)
            }
        } catch let error as SnapshotError {
            await onReadFailure()
            try await stream.send(TransferMessage.failure("\(error)").encoded())
            await stream.finish()
            throw error
        }
        await stream.finish()
    }

    private func answer(
        _ id: Digest, on stream: any PeerStream, _ reportProgress: @escaping ProgressReport,
        _ counting: @escaping @Sendable (Int64) -> Void
    ) async throws {
        let handoff = BoundedChannel<OutgoingPack>(capacity: 1)
        let packer = OutgoingPacker(id, of: store)
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask {
                defer { handoff.finish() }
                while let bytes = try await stream.receive() {
                    reportProgress(.answer)
                    let request = try TransferMessage(decoding: bytes)
                    for reply in try await BlockingThread.runPooled({ try packer.replies(to: request) }) {
                        guard try await handoff.send(reply) else { return }
                    }
                    // The chunk table is built while the puller decodes the manifest.
                    if case .getManifest = request { try await BlockingThread.runPooled { try packer.prepare() } }
                }
            }
            group.addTask {
                defer { handoff.finish() }
                let clock = ContinuousClock()
                var end = clock.now
                while let next = try await handoff.next() {
                    let start = clock.now
                    let idle = start - end
                    for message in next.messages {
                        try await stream.send(message)
                        reportProgress(.answer)
                    }
                    end = clock.now
                    let rate = await stream.linkRate()
                    packer.sent(next, seconds: (end - start).inSeconds, idleSeconds: idle.inSeconds, linkRate: rate)
                    counting(Int64(next.contentBytes))
                }
            }
            while let result = await group.nextResult() {
                if case .failure = result { handoff.finish() }
                try result.get()
            }
        }
    }
}

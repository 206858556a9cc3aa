internal import ClusterModel
internal import Files
internal import OCI
internal import Synchronization
internal import Testing
internal import Transfer

@testable internal import LayerTransfer
@testable internal import Snapshots

/// Busy holders, and peers that stall.
@Suite struct FlowTests {
    /// The pullers' timeouts: short, but much longer than the interval between `BusyHolder`'s notices.
    private static let limits: TransferLimits = {
        var limits = TransferLimits()
        limits.idleTimeout = .seconds(1)
        return limits
    }()
    /// The holders' timeouts.
    private static let hasty: TransferLimits = {
        var limits = TransferLimits()
        limits.servingIdleTimeout = .milliseconds(50)
        return limits
    }()

    /// Creates a 1 MiB layer of incompressible single-chunk files, which is pulled in four equal requests.
    private func evenLayer(_ store: TestStore) throws -> LayerChain {
        try store.layer("i=0; while [ $i -lt 16 ]; do head -c 65536 /dev/urandom > $i; i=$((i + 1)); done")
    }

    @Test func `pulls wait for a busy holder beyond the idle timeout`() async throws {
        let holder = try TestStore()
        let chain = try evenLayer(holder)
        let layer = chain.layers[0].id
        let busy = BusyHolder(layer, holder.snapshots)
        let pullers = try (0..<2).map { _ in try TestStore(transferLimits: Self.limits) }
        let tally = PullTally()
        try await withThrowingTaskGroup(of: Void.self) { group in
            for puller in pullers {
                group.addTask {
                    try await puller.puller.pull(
                        layer, from: [busy.holder(1)], observer: tally.observer, chargedTo: nil)
                }
            }
            group.addTask { try await busy.release(after: Self.limits.idleTimeout * 3 / 2, streams: 2) }
            // The first failure cancels the other tasks.
            for try await _ in group {}
        }
        for puller in pullers { expectSame(try puller.dump(chain), try holder.dump(chain)) }
        #expect(tally.values.failed.isEmpty && tally.values.liars.isEmpty)
    }

    @Test func `a holder that stops sending busy notices times out`() async throws {
        let (holder, puller) = (try TestStore(), try TestStore(transferLimits: Self.limits))
        let layer = try evenLayer(holder).layers[0].id
        let frozen = LayerHolder(id: 1) {
            let (near, far) = MemoryStream.pair()
            for _ in 0..<3 { try await far.send(TransferMessage.waiting.encoded()) }
            return near
        }
        let tally = PullTally()
        let failure = await #expect(throws: PullFailure.self) {
            try await puller.puller.pull(layer, from: [frozen], observer: tally.observer, chargedTo: nil)
        }
        #expect(failure?.reason == "\(TransferError.stalled(Self.limits))")
        #expect(tally.values.failed == [1] && tally.values.liars.isEmpty)
    }

    @Test func `another holder is used while one is busy`() async throws {
        let (holder, puller) = (try TestStore(), try TestStore(transferLimits: Self.limits))
        let chain = try evenLayer(holder)
        let layer = chain.layers[0].id
        let tally = PullTally()
        // This holder is never released, so its share comes from the other one.
        let busy = BusyHolder(layer, holder.snapshots)
        try await puller.puller.pull(
            layer, from: [busy.holder(1), memoryHolder(2, layer, holder.snapshots)], observer: tally.observer,
            chargedTo: nil)
        expectSame(try puller.dump(chain), try holder.dump(chain))
        #expect(tally.values.given == [2: 1 << 20] && tally.values.failed.isEmpty && tally.values.liars.isEmpty)
    }

    @Test func `a sole holder that keeps repeating one pack is reported`() async throws {
        let (holder, puller) = (try TestStore(), try TestStore(transferLimits: Self.limits))
        let layer = try evenLayer(holder).layers[0].id
        let tally = PullTally()
        let repeating = memoryHolder(1, layer, holder.snapshots) { message in
            guard case .pack(var pack)? = try? TransferMessage(decoding: message) else { return message }
            pack.request = 0
            return TransferMessage.pack(pack).encoded()
        }
        let failure = await #expect(throws: PullFailure.self) {
            try await puller.puller.pull(layer, from: [repeating], observer: tally.observer, chargedTo: nil)
        }
        #expect(failure?.reason.contains("an unrequested pack 0") == true, "\(failure?.reason ?? "")")
        #expect(tally.values.liars == [1])
    }

    @Test func `a busy notice after a reply is a protocol violation`() async throws {
        let (holder, puller) = (try TestStore(), try TestStore(transferLimits: Self.limits))
        let layer = try evenLayer(holder).layers[0].id
        let tally = PullTally()
        let late = memoryHolder(1, layer, holder.snapshots) { message in
            guard case .pack(let pack)? = try? TransferMessage(decoding: message), pack.request > 0 else {
                return message
            }
            return TransferMessage.waiting.encoded()
        }
        await #expect(throws: PullFailure.self) {
            try await puller.puller.pull(layer, from: [late], observer: tally.observer, chargedTo: nil)
        }
        #expect(tally.values.liars == [1])
    }

    @Test func `an idle puller is disconnected, and its layer is unpinned`() async throws {
        let holder = try TestStore()
        let layer = try evenLayer(holder).layers[0].id
        let (near, far) = MemoryStream.pair()
        await #expect(throws: TransferError.idle(Self.hasty.servingIdleTimeout)) {
            try await LayerServer(of: holder.snapshots, limits: Self.hasty).serve(layer, on: far)
        }
        await #expect(throws: StreamReset.self) { _ = try await near.receive() }
        try holder.snapshots.remove(layer)
    }
}

/// A holder whose only slot is initially taken; like `PeerLinks`, it sends busy notices to waiting streams.
private final class BusyHolder: Sendable {
    private static let pulse = Duration.milliseconds(20)

    private struct State {
        var isTaken = true
        /// The number of notices sent to each stream.
        var reported: [Int: Int] = [:]
        var streams = 0
    }

    private let layer: Digest
    private let store: SnapshotStore
    private let state = Mutex(State())

    init(_ layer: Digest, _ store: SnapshotStore) {
        self.layer = layer
        self.store = store
    }

    /// Returns the holder as a puller sees it.
    func holder(_ id: UInt64) -> LayerHolder {
        LayerHolder(id: id) {
            let (near, far) = MemoryStream.pair()
            let number = self.state.withLock { state in
                state.streams += 1
                return state.streams
            }
            Task {
                do { try await self.serve(number, far) } catch { far.reset() }
            }
            return near
        }
    }

    private func serve(_ number: Int, _ stream: MemoryStream) async throws {
        while !takeSlot() {
            try await stream.send(TransferMessage.waiting.encoded())
            state.withLock { $0.reported[number, default: 0] += 1 }
            try await Task.sleep(for: Self.pulse)
        }
        defer { state.withLock { $0.isTaken = false } }
        try await LayerServer(of: store).serve(layer, on: stream)
    }

    private func takeSlot() -> Bool {
        state.withLock { state in
            defer { state.isTaken = true }
            return !state.isTaken
        }
    }

    /// Frees the slot once `streams` streams have waited for at least `duration`.
    func release(after duration: Duration, streams: Int) async throws {
        let words = Int(duration / Self.pulse)
        while state.withLock({ $0.reported.values.count { $0 > words } < streams }) {
            try await Task.sleep(for: Self.pulse)
        }
        state.withLock { $0.isTaken = false }
    }
}

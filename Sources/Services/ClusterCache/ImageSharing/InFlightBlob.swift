internal import ClusterModel
internal import ContentStore
internal import Interfaces
internal import OCI
internal import Synchronization
internal import Tasks

/// A blob that is being downloaded to this node.
///
/// Others can read it while it arrives.
final class InFlightBlob: Sendable {
    private struct State {
        var phase = Phase.owner
        var written: Int64 = 0
        var outcome: Bool?
        /// The time at which the last bytes arrived; nil once all have.
        var lastArrival: ContinuousClock.Instant? = .now
        /// Fulfilled at the next change; nil while nobody waits for one.
        var changed: Promise<Void>?
    }

    /// The kind of source that the transfer currently uses.
    enum Phase {
        /// Waiting for the blob's owner.
        ///
        /// Peers must not follow in this phase, or they might wait in a cycle.
        case owner
        case holders
        case registry
    }

    /// The build for which a blob is downloaded, and where it comes from.
    struct Origin {
        var scope = CacheScope.root
        /// The repository's name, followed by the URLs that replace it if it lacks the blob.
        var source: [String] = []
    }

    /// The time without data after which other scopes stop waiting for a transfer.
    ///
    /// The client of its own scope can hold it up by not sending credentials, but cannot slow down the registry's data.
    static let stallTimeout = Duration.seconds(3)

    let writer: BlobWriter
    let blob: Descriptor
    let origin: Origin
    private let state = Mutex(State())

    init(writer: BlobWriter, blob: Descriptor, origin: Origin = Origin()) {
        self.origin = origin
        self.writer = writer
        self.blob = blob
    }

    var written: Int64 { state.withLock { $0.written } }
    /// The progress line of the transfer.
    var status: ProgressStatus { ProgressStatus(blob.digest.description, current: written, total: blob.size) }
    /// Whether the blob is currently being pulled from the registry.
    var isFromRegistry: Bool { state.withLock { $0.phase == .registry } }
    /// Whether peers can wait for the transfer without a deadlock: it is not waiting for an owner, or data is arriving.
    var canBeFollowed: Bool { state.withLock { $0.phase != .owner || $0.written > 0 || $0.outcome != nil } }

    func enter(_ phase: Phase) { update { $0.phase = phase } }

    /// Waits until `canBeFollowed` is true.
    func waitUntilFollowable() async throws {
        while !canBeFollowed {
            _ = await progress(beyond: 0)
            try Task.checkCancellation()
        }
    }

    /// Appends bytes and wakes the followers.
    func write(_ bytes: [UInt8]) throws {
        guard written + Int64(bytes.count) <= blob.size else {
            throw ShareError.malformed("more than the \(blob.size) bytes of the blob")
        }
        try writer.write(bytes)
        update { ($0.written, $0.lastArrival) = ($0.written + Int64(bytes.count), .now) }
    }

    /// Records that all bytes have arrived.
    func complete() { update { $0.lastArrival = nil } }

    /// Whether a build may wait for the transfer instead of starting its own.
    ///
    /// The source must be the same even within a scope, because other scopes may in turn wait for that build.
    func serves(_ other: Origin) -> Bool {
        guard other.scope == origin.scope else { return other.source == origin.source && timeUntilStall > .zero }
        return other.source == origin.source || origin.scope.isRoot
    }

    private var timeUntilStall: Duration { Self.stallTimeout - (.now - (state.withLock(\.lastArrival) ?? .now)) }

    /// Runs work that waits for the transfer in a scope.
    ///
    /// - Throws: `ShareError.stalled` if the transfer belongs to another scope and stalls.
    func follow<Value: Sendable>(
        in scope: CacheScope, _ work: @escaping @Sendable () async throws -> Value
    ) async throws -> Value {
        guard scope != origin.scope else { return try await work() }
        return try await firstToEnd(work) {
            while case let time = self.timeUntilStall, time > .zero { try await Task.sleep(for: time) }
            throw ShareError.stalled
        }
    }

    /// Ends the transfer; `isStored` says whether it succeeded.
    func end(_ isStored: Bool) { update { $0.outcome = isStored } }

    private func update(_ change: (inout State) -> Void) {
        state.withLock { state in
            change(&state)
            return state.changed.take()
        }?.fulfil(())
    }

    /// Waits for a change, unless more than `offset` bytes are written.
    ///
    /// Returns the outcome, or nil while in progress.
    func progress(beyond offset: Int64) async -> Bool? {
        let changed = state.withLock { state -> Promise<Void>? in
            guard state.outcome == nil, state.written <= offset else { return nil }
            state.changed = state.changed ?? Promise()
            return state.changed
        }
        _ = try? await changed?.value
        return state.withLock { $0.outcome }
    }

    /// Waits for the end of the transfer, and returns whether the blob was stored.
    func outcome() async throws -> Bool {
        while true {
            if let outcome = await progress(beyond: .max) { return outcome }
            try Task.checkCancellation()
        }
    }
}

/// An error in fetching a blob from a peer.
enum ShareError: Error, CustomStringConvertible {
    case refused(String)
    case malformed(String)
    case stalled
    case ended

    var description: String {
        switch self {
        case .refused(let reason): "the node refused: \(reason)"
        case .malformed(let what): "the node sent \(what)"
        case .stalled: "the node did not respond before the idle timeout"
        case .ended: "the node ended the stream early"
        }
    }
}

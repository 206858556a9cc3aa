internal import ClusterModel
internal import ContentStore
internal import Interfaces
package import OCI
internal import Synchronization
internal import Tasks

/// One download of a blob to this node, which other requests may wait for or follow.
final class BlobDownload: Sendable {
    private struct State {
        var file: GrowingBlob
        var isFromRegistry = false
        /// The time at which the last bytes arrived; nil once all have.
        var lastArrival: ContinuousClock.Instant? = .now
    }

    /// For whom a blob is downloaded, and where it comes from.
    struct Origin {
        enum Source: Equatable {
            /// A repository's name, followed by the URLs that replace it if it lacks the blob.
            case registry([String])
            /// Stored copies, within the limits of the first requester, who may cancel the download.
            case peers
            /// Stored copies, for readers of all scopes; none of them can cancel the download.
            case savedImage
        }

        var scope = CacheScope.root
        var source: Source

        var isRegistry: Bool { if case .registry = source { true } else { false } }
    }

    /// The time without data after which other scopes stop waiting for a download.
    ///
    /// The client of its own scope can hold it up by not sending credentials, but cannot slow down the registry's data.
    static let stallTimeout = Duration.seconds(3)

    let blob: Descriptor
    let origin: Origin
    /// Settled when the blob is in the store, or the download has failed.
    let stored = Promise<Void>()
    /// Fulfilled once the download no longer waits for an owner; peers that followed earlier might wait in a cycle.
    let followable = Promise<Void>()
    /// Fulfilled when everybody has left a download that is not complete.
    let abandoned = Promise<Void>()
    /// The number of followers, plus one until the request that began the download leaves.
    private let users = Atomic(1)
    private let content: ContentStore
    private let account: (any DiskAccount)?
    private let state: Mutex<State>

    init(_ blob: Descriptor, origin: Origin, into content: ContentStore, chargedTo account: (any DiskAccount)?) throws {
        self.account = account
        state = Mutex(State(file: try GrowingBlob(blob.digest, in: content, chargedTo: account)))
        self.blob = blob
        self.origin = origin
        self.content = content
    }

    /// The current file; `restart` replaces it.
    var file: GrowingBlob { state.withLock { $0.file } }
    var written: Int64 { file.written }
    /// The progress line of the download.
    var status: ProgressStatus { ProgressStatus(blob.digest.description, current: written, total: blob.size) }
    /// Whether the blob is currently being pulled from the registry.
    var isFromRegistry: Bool { state.withLock { $0.isFromRegistry } }

    // MARK: Writing

    /// Records which source is tried next.
    func enter(_ step: SharePlan.Step) {
        state.withLock { $0.isFromRegistry = step == .registry }
        if case .owner = step { return }
        followable.fulfil(())
    }

    /// Appends bytes.
    func write(_ bytes: [UInt8]) throws {
        guard written + Int64(bytes.count) <= blob.size else {
            throw ShareError.malformed("more than the \(blob.size) bytes of the blob")
        }
        try file.write(bytes)
        state.withLock { $0.lastArrival = .now }
        followable.fulfil(())
    }

    /// Verifies and stores the blob.
    func commit() async throws {
        state.withLock { $0.lastArrival = nil }
        try await file.commit()
    }

    /// Continues with an empty file; the readers of the old one fail.
    func restart() throws {
        let fresh = try GrowingBlob(blob.digest, in: content, chargedTo: account)
        state.withLock { exchange(&$0, with: State(file: fresh)) }.file.abort()
    }

    /// Ends the download; readers that fail find the cause in `stored`.
    func end(_ outcome: Result<Void, any Error>) {
        stored.settle(outcome)
        file.abort()
        followable.fulfil(())
    }

    // MARK: Joining

    /// Whether a request may wait for the download instead of starting its own.
    ///
    /// The source must be the same even within a scope, because other scopes may in turn wait for that request.
    func serves(_ other: Origin) -> Bool {
        guard other.scope == origin.scope else { return other.source == origin.source && timeUntilStall > .zero }
        return other.source == origin.source || (origin.scope.isRoot && origin.isRegistry && other.isRegistry)
    }

    private var timeUntilStall: Duration { Self.stallTimeout - (.now - (state.withLock(\.lastArrival) ?? .now)) }

    /// Records that a request no longer wants the blob.
    func leave() {
        guard users.subtract(1, ordering: .relaxed).newValue == 0, state.withLock(\.lastArrival) != nil else { return }
        abandoned.fulfil(())
    }

    /// Runs work that waits for the download in a scope.
    ///
    /// - Throws: `ShareError.stalled` if the download belongs to another scope and stalls.
    func follow<Value: Sendable>(
        in scope: CacheScope, _ work: @escaping @Sendable () async throws -> Value
    ) async throws -> Value {
        users.add(1, ordering: .relaxed)
        defer { leave() }
        guard scope != origin.scope else { return try await work() }
        return try await firstToEnd(work) {
            while case let time = self.timeUntilStall, time > .zero { try await Task.sleep(for: time) }
            throw ShareError.stalled
        }
    }
}

/// An error in fetching a blob from a peer.
enum ShareError: Error, Equatable, CustomStringConvertible {
    case refused(String)
    case malformed(String)
    case stalled
    case queued
    case ended

    var description: String {
        switch self {
        case .refused(let reason): "the node refused: \(reason)"
        case .malformed(let what): "the node sent \(what)"
        case .stalled: "the node did not respond before the idle timeout"
        case .queued: "the node is serving too many other transfers"
        case .ended: "the node ended the stream early"
        }
    }
}

/// No node has sent a blob that no registry has.
package enum BlobFetchError: Error, Hashable, CustomStringConvertible {
    case lost(Digest)
    case busy(Digest)

    package var description: String {
        switch self {
        case .lost(let blob): "no live node has \(blob); start a node that holds the image, or save it again"
        case .busy(let blob): "\(blob) cannot be fetched now, because too many transfers are running; try again"
        }
    }
}

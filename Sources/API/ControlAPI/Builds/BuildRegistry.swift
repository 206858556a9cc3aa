internal import GRPCCore
internal import Interfaces
internal import Protos
internal import Synchronization

/// The builds of this node by the reference that their client chose.
///
/// A client opens `Solve`, `Status`, `Session` and the gateway calls at once, and they arrive in any order: whoever comes
/// before `Solve` waits for it here.
final class BuildRegistry: Sendable {
    /// How long a gateway call waits for its build.
    static let gatewayTimeout = Duration.seconds(3)
    /// How long `Status` waits for its build.
    static let statusTimeout = Duration.seconds(6)
    /// How long `Status` waits before it takes its build for an old one, which has a record.
    static let solveDelay = Duration.milliseconds(500)
    /// How long a finished build can still be asked for its status.
    static let finishedBuildTTL = Duration.seconds(10)
    /// Cancelled builds that are remembered: their clients may be on the way here from a home that has died.
    private static let cancelledMax = 256

    private let cancelled = Mutex<[String]>([])
    private let builds = AwaitableRegistry<ActiveBuild>()
    /// Ended builds in the order in which they ended, each with the time until which it is kept.
    private let retirements: AsyncStream<(ActiveBuild, ContinuousClock.Instant)>
    private let retired: AsyncStream<(ActiveBuild, ContinuousClock.Instant)>.Continuation

    init() { (retirements, retired) = AsyncStream.makeStream() }

    /// Makes a build known, before anything of it happens.
    ///
    /// A reference that is in use is refused; one whose build has ended may be used again.
    func register(_ build: ActiveBuild) throws(RPCError) {
        guard builds.insert(build, named: build.reference, replacing: { $0.hasEnded }) else {
            throw RPCError(code: .alreadyExists, message: "build \(build.reference) is already running")
        }
    }

    /// Remembers that somebody has cancelled a build of any home.
    func recordCancelled(_ reference: String) {
        cancelled.withLock { $0 = $0.filter { $0 != reference }.suffix(Self.cancelledMax - 1) + [reference] }
    }

    func wasCancelled(_ reference: String) -> Bool { cancelled.withLock { $0.contains(reference) } }

    /// Forgets a build that has ended, but not at once: a late `Status` still gets everything.
    func remove(_ build: ActiveBuild, after delay: Duration) { retired.yield((build, .now + delay)) }

    /// Forgets ended builds when their time is over, until the task is cancelled.
    func run() async {
        for await (build, end) in retirements {
            try? await Task.sleep(until: end)
            builds.remove(build, named: build.reference)
        }
    }

    /// The build of that reference, waiting for it for a while.
    ///
    /// - Throws: `NotFound` in BuildKit's words when no `Solve` came.
    func build(_ reference: String, within timeout: Duration) async throws -> ActiveBuild {
        guard let build = try await builds.value(named: reference, within: timeout) else {
            throw RPCError(code: .notFound, message: "no such job \(reference)")
        }
        return build
    }
}

/// The builds that this node leads, for clients of any node.
extension BuildRegistry: RunningBuilds {
    func follow(_ reference: String, created: Int64, _ write: @escaping LogWriter) async throws {
        let build = try await build(reference, within: .zero)
        guard build.recording?.created == created else { throw BuildError("build \(reference) has been restarted") }
        try await StatusStream.write(try await build.handle.events()) { try await write(try StatusLog.encoded($0)) }
        try await build.waitUntilEnded()
    }

    func cancel(_ reference: String) async {
        recordCancelled(reference)
        try? await build(reference, within: .zero).cancel()
    }
}

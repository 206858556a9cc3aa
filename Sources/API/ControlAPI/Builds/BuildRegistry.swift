internal import Admission
package import Authorization
package import ClusterModel
internal import GRPCCore
package import Interfaces
internal import Protos
internal import SwiftProtobuf
internal import Synchronization

/// The builds of this node, by reference.
///
/// A client opens `Solve`, `Status`, `Session` and gateway calls concurrently, and they arrive in any order. A call
/// that arrives before `Solve` waits for it here.
package final class BuildRegistry: Sendable {
    /// The time that a gateway call waits for its build.
    static let gatewayTimeout = Duration.seconds(3)
    /// The time that `Status` waits for its build.
    static let statusTimeout = Duration.seconds(6)
    /// The time that `Status` waits before it looks for its build in the history.
    static let solveDelay = Duration.milliseconds(500)
    /// The time for which a finished build's status stays available without the history.
    static let finishedBuildTTL = Duration.seconds(10)
    /// The most cancelled references to remember; their clients may still fail over to this node.
    private static let cancelledMax = 256

    private let scopes: LiveSetting<ScopePolicies>
    private let cancelled = Mutex<[(reference: String, scope: CacheScope, tenant: String, reason: String)]>([])
    private let builds = AwaitableRegistry<ActiveBuild>()
    /// The same builds by reference and session, which distinguishes the attempts of a client that reconnects.
    private let attempts = AwaitableRegistry<ActiveBuild>()
    /// The finished builds, oldest first, each with its expiry time.
    private let retirements: AsyncStream<(ActiveBuild, ContinuousClock.Instant)>
    private let retired: AsyncStream<(ActiveBuild, ContinuousClock.Instant)>.Continuation

    package init(scopes: LiveSetting<ScopePolicies> = LiveSetting(ScopePolicies())) {
        self.scopes = scopes
        (retirements, retired) = AsyncStream.makeStream()
    }

    /// Registers a build before it starts.
    ///
    /// The reference of a running build is rejected; that of a finished one may be reused.
    func register(_ build: ActiveBuild) throws(RPCError) {
        guard builds.insert(build, named: build.reference, replacing: { $0.hasEnded }) else {
            throw RPCError(code: .alreadyExists, message: "build \(build.reference) is already running")
        }
        _ = attempts.insert(build, named: Self.attempt(build.reference, build.attempt), replacing: { _ in true })
    }

    /// Returns the attempt or the session that a call names, as clients do that keep their reference on reconnecting.
    static func session(in metadata: Metadata) -> String? {
        [ClientTraits.attemptHeader, "peerbuild-session"].flatMap { metadata[stringValues: $0] }.first { !$0.isEmpty }
    }

    private static func attempt(_ reference: String, _ session: String) -> String {
        "\(session.utf8.count):\(session)\(reference)"
    }

    /// Remembers that a build in `scope` or a descendant was cancelled, on whichever coordinator.
    ///
    /// A full list drops the oldest entry of the tenant that has the most, so that no tenant can flush another's.
    private func recordCancelled(_ reference: String, in scope: CacheScope, reason: String) {
        // No build has such a reference.
        guard reference.utf8.count <= HistoryEntry.referenceBytesMax else { return }
        let tenant = scopes.current.account(of: scope).tenant
        cancelled.withLock { list in
            list.removeAll { $0.reference == reference && $0.scope == scope }
            list.append((reference, scope, tenant, reason))
            guard list.count > Self.cancelledMax else { return }
            let counts = Dictionary(list.map { ($0.tenant, 1) }, uniquingKeysWith: +)
            let most = counts.values.max()
            list.remove(at: list.firstIndex { counts[$0.tenant] == most } ?? 0)
        }
    }

    /// Returns why a build was cancelled; nil if it was not.
    func cancellationReason(of build: ActiveBuild) -> String? {
        cancelled.withLock { list in
            list.first { $0.reference == build.reference && $0.scope.contains(build.cacheScope) }?.reason
        }
    }

    /// Removes a finished build after `delay`, so that a late `Status` still gets all events.
    func remove(_ build: ActiveBuild, after delay: Duration) { retired.yield((build, .now + delay)) }

    /// Removes finished builds as they expire, until the task is cancelled.
    func run() async {
        for await (build, end) in retirements {
            try? await Task.sleep(until: end)
            builds.remove(build, named: build.reference)
            attempts.remove(build, named: Self.attempt(build.reference, build.attempt))
        }
    }

    /// Returns the build with a reference, waiting up to `timeout` for it.
    ///
    /// With `session`, an earlier attempt with the same reference and another session does not match. A build for which
    /// `isAllowed` is false gives the same error, after the same time, as one that does not exist.
    ///
    /// - Throws: `NotFound`, with BuildKit's message, if no `Solve` arrives.
    func build(
        _ reference: String, session: String? = nil, within timeout: Duration, if isAllowed: (ActiveBuild) -> Bool
    ) async throws -> ActiveBuild {
        let deadline = ContinuousClock.now + timeout
        let (registry, name) = session.map { (attempts, Self.attempt(reference, $0)) } ?? (builds, reference)
        guard let build = try await registry.value(named: name, within: timeout), isAllowed(build) else {
            try await Task.sleep(until: deadline)
            throw RPCError(code: .notFound, message: "no such job \(reference)")
        }
        return build
    }

    /// Returns a build that the client of a call has started itself.
    ///
    /// Seeing a build is not enough to control it, because its containers can read its client's secrets.
    func ownBuild(
        _ reference: String, session: String? = nil, within timeout: Duration, of context: ServerContext
    ) async throws -> ActiveBuild {
        let (owner, viewer) = (try context.client.owner, try context.viewer)
        return try await build(reference, session: session, within: timeout) { build in
            if build.client.owner != owner { viewer.auditDenial() }
            return build.client.owner == owner
        }
    }
}

/// Serves this node's builds to `attach`, `explain` and `cancel` on any node.
extension BuildRegistry: RunningBuilds {
    package func follow(_ reference: String, created: Int64, _ write: @escaping LogWriter) async throws {
        // The caller has checked the history entry, which `created` ties to the build.
        let build = try await build(reference, within: .zero) { _ in true }
        guard build.recording?.created == created else { throw BuildError("build \(reference) has been restarted") }
        try await StatusStream.write(try await build.handle.events()) { try await write(try StatusLog.encoded($0)) }
        try await build.waitUntilEnded()
    }

    package func report(of reference: String, created: Int64) async -> [UInt8]? {
        let build = try? await build(reference, within: .zero) { $0.recording?.created == created }
        return try? build?.handleIfBegun.map { try ReportQuery.response($0.report).serializedBytes() }
    }

    @discardableResult
    package func cancel(_ reference: String, in scope: CacheScope, reason: String = "") async -> Bool {
        let reason = reason.isEmpty ? "the build was cancelled with `peerbuild cancel`" : reason
        recordCancelled(reference, in: scope, reason: reason)
        guard let build = try? await build(reference, within: .zero, if: { scope.contains($0.cacheScope) }) else {
            return false
        }
        let isRunning = !build.hasOutcome
        build.cancel(reason: reason)
        return isRunning
    }
}

internal import GRPCCore
internal import GRPCTransport
package import Interfaces
internal import Protos
internal import Synchronization
internal import Tasks

extension ClientBuild {
    /// The interval between health checks of the coordinator.
    private static let healthCheckInterval = Duration.seconds(1)
    /// The time without data after which a node counts as dead, if another node responds.
    ///
    /// Its peers suspect it by then.
    private static let idleTimeout = Duration.seconds(10)

    /// The idle timeout if no other node responds either.
    private static let lastNodeIdleTimeout = Duration.seconds(300)
    /// The timeout of one health check.
    static let healthCheckTimeout = Duration.seconds(5)

    /// A failed attempt that another node may complete.
    private struct FailedAttempt: Error {
        let failure: FailoverPolicy.Failure
        let address: APIAddress
        let error: any Error
    }

    /// Runs a build at the first address that responds, and fails over (see `FailoverPolicy`) if its node dies or
    /// hangs.
    ///
    /// The next node gets the same request with the same reference. It reuses or joins the steps that ran on other
    /// nodes, and requests only the files that have no replica in the cluster.
    ///
    /// `onFailover` is called with each lost node and its error, which is `BuildMigrated` for a drain. With
    /// `wantsReport`, the node's report is fetched at the end.
    ///
    /// - Throws: the build's error, or `UnreachableError` if no node responds.
    package static func run(
        _ request: SolveOptions, atAnyOf addresses: [APIAddress], tls: NodeConnection.TLS?, wantsReport: Bool = false,
        onFailover: @Sendable (APIAddress, any Error) -> Void,
        report: @escaping @Sendable (ProgressUpdate) async -> Void
    ) async throws -> Outcome {
        let reference = request.reference ?? randomID()
        let failover = FailoverState()
        do {
            return try await withMigration(at: addresses, tls: tls, onFailover: onFailover) {
                connection, hasOtherNodes in
                var run = ClientBuild(request, on: connection, reference: reference)
                run.traits = failover.traitsOfNextAttempt(hasOtherNodes: hasOtherNodes)
                run.failover = failover
                if request.detachment != nil { run.traits.append("detached") }
                // Output that is already on standard output cannot be written again.
                let migration = BuildMigration(coordinator: connection, addresses: addresses, tls: tls) {
                    StandardOutput.hasBegun.load(ordering: .relaxed) ? nil : [reference]
                }
                do {
                    var outcome = try await migration.during { [run] in try await run.run(report) }
                    if wantsReport { outcome.report = await connection.report(of: reference) }
                    await request.trace?.end(nil, at: connection)
                    return outcome
                } catch {
                    if !(error is BuildMigrated) { await request.trace?.end(error, at: connection) }
                    throw error
                }
            }
        } catch var failure as SolveError where failure.isConnectionLost {
            failure.message +=
                "; rerun the command with a live node in --addr to reuse the steps of the other nodes"
                + " (running steps are kept for 2 minutes)"
            if addresses.count == 1, case .unix = addresses[0] {
                failure.message += ". With several addresses in --addr, a build fails over automatically"
            }
            throw failure
        }
    }

    /// Like `withFailover`, but also follows a `BuildMigrated`, and tells `body` whether there are other nodes.
    static func withMigration<Result: Sendable>(
        at addresses: [APIAddress], tls: NodeConnection.TLS?, startTimeout: Duration? = nil,
        onFailover: @Sendable (APIAddress, any Error) -> Void,
        _ body: @escaping @Sendable (NodeConnection, _ hasOtherNodes: Bool) async throws -> Result
    ) async throws -> Result {
        var order = addresses
        while true {
            do {
                return try await withFailover(at: order, tls: tls, startTimeout: startTimeout, onFailover: onFailover) {
                    [order] in try await body($0, !FailoverPolicy(order).alternatives(to: $0.address).isEmpty)
                }
            } catch let move as BuildMigrated {
                onFailover(move.from, move)
                // The old address comes last: its node may be back by then, or it may be a load balancer.
                order =
                    [move.to] + failoverOrder(after: move.from, in: addresses).filter { $0 != move.to } + [move.from]
            }
        }
    }

    /// Runs `body` on one node after another, as `FailoverPolicy` decides.
    static func withFailover<Result: Sendable>(
        at addresses: [APIAddress], tls: NodeConnection.TLS?, startTimeout: Duration? = nil,
        onFailover: @Sendable (APIAddress, any Error) -> Void,
        _ body: @escaping @Sendable (NodeConnection) async throws -> Result
    ) async throws -> Result {
        var policy = FailoverPolicy(addresses, startTimeout: startTimeout)
        var reported: Set<APIAddress> = []
        let origin = ContinuousClock.now
        while true {
            let start = origin.duration(to: .now)
            do {
                return try await NodeConnection.with(anyOf: policy.candidates, tls: tls) { [policy] connection in
                    try await attempt(on: connection, others: policy.alternatives(to: connection.address), tls, body)
                }
            } catch let failed as FailedAttempt {
                let delay = policy.failed(failed.failure, at: failed.address, start: start, now: .now - origin)
                guard let delay else { throw failed.error }
                if reported.insert(failed.address).inserted || failed.failure == .lost {
                    onFailover(failed.address, failed.error)
                }
                try await Task.sleep(for: delay)
            } catch let error as UnreachableError where !StandardOutput.hasBegun.load(ordering: .relaxed) {
                try Task.checkCancellation()
                guard let delay = policy.unreachable(at: .now - origin) else { throw error }
                try await Task.sleep(for: delay)
            }
        }
    }

    /// Runs `body` and monitors the node's health.
    ///
    /// - Throws: `FailedAttempt` if the node caused the failure and there are `others`, or else the error of `body`.
    private static func attempt<Result: Sendable>(
        on connection: NodeConnection, others: [APIAddress], _ tls: NodeConnection.TLS?,
        _ body: @escaping @Sendable (NodeConnection) async throws -> Result
    ) async throws -> Result {
        guard !others.isEmpty else { return try await body(connection) }
        do {
            return try await firstToEnd {
                try await body(connection)
            } or: {
                throw try await waitForIdleTimeout(on: connection, others: others, tls)
            }
        } catch {
            try Task.checkCancellation()
            let failure = error as? SolveError
            // A build that `peerbuild cancel` ended never fails over, even if the node has died since.
            guard !(error is FailedAttempt || error is BuildMigrated), failure?.isCancelledByCommand != true,
                !StandardOutput.hasBegun.load(ordering: .relaxed)
            else { throw error }
            let isStopped = (error as? RuntimeError)?.code == .clientIsStopped
            let cause: any Error = isStopped ? UnreachableError(endedAt: connection.address) : error
            // Check this connection. Behind a load balancer, a new one may reach another node.
            if await connection.checkHealth(within: healthCheckTimeout) == .closed {
                let kind: FailoverPolicy.Failure = connection.transport.receivedBytes > 0 ? .lost : .unanswered
                throw FailedAttempt(failure: kind, address: connection.address, error: cause)
            }
            // The node is alive and has reported why the build failed.
            guard failure?.isConnectionLost == true || failure?.isReferenceInUse == true || cause is UnreachableError
            else { throw error }
            throw FailedAttempt(failure: .refused, address: connection.address, error: cause)
        }
    }

    /// Returns the addresses to try after a node is lost: the later ones, then the earlier ones, which may have
    /// recovered.
    package static func failoverOrder(after lost: APIAddress, in addresses: [APIAddress]) -> [APIAddress] {
        guard let index = addresses.firstIndex(of: lost) else { return addresses }
        return Array(addresses[(index + 1)...] + addresses[..<index])
    }

    /// Returns once the node has stopped responding, because it hangs or is partitioned, and another node is available.
    private static func waitForIdleTimeout(
        on connection: NodeConnection, others: [APIAddress], _ tls: NodeConnection.TLS?
    ) async throws -> FailedAttempt {
        var lastReceived = (bytes: connection.transport.receivedBytes, at: SuspendingClock.now)
        while true {
            // Any byte counts, because on a slow link the response may be queued behind other data.
            func measure() -> (bytes: Int, idleTime: Duration) {
                let bytes = connection.transport.receivedBytes
                if bytes != lastReceived.bytes { lastReceived = (bytes, .now) }
                return (bytes, lastReceived.at.duration(to: .now))
            }
            try await Task.sleep(for: healthCheckInterval)
            let remaining = idleTimeout - measure().idleTime
            _ = await connection.checkHealth(within: remaining > .zero ? remaining : healthCheckTimeout)
            let (bytes, idleTime) = measure()
            guard idleTime >= idleTimeout, !StandardOutput.hasBegun.load(ordering: .relaxed) else { continue }
            let error = SolveError(
                RPCError(code: .unavailable, message: "no answer for \(idleTime.components.seconds) s"))
            if await anyResponds(others, tls), connection.transport.receivedBytes == bytes {
                return FailedAttempt(failure: .lost, address: connection.address, error: error)
            }
            if idleTime >= lastNodeIdleTimeout { throw error }
        }
    }

    private static func anyResponds(_ addresses: [APIAddress], _ tls: NodeConnection.TLS?) async -> Bool {
        for address in addresses {
            let result: Void? = try? await NodeConnection.with(anyOf: [address], tls: tls) { connection in
                // Throwing also aborts a hanging TLS handshake.
                guard await connection.checkHealth(within: healthCheckTimeout) == .answered else {
                    throw CancellationError()
                }
            }
            if result != nil { return true }
        }
        return false
    }
}

extension NodeConnection {
    enum Health { case answered, silent, closed }

    /// Runs one health check.
    ///
    /// Any response from the node counts, even an error.
    func checkHealth(within timeout: Duration = ClientBuild.healthCheckTimeout) async -> Health {
        let options = Self.options(timeout: timeout)
        let start = ContinuousClock.now
        do {
            _ = try await Grpc_Health_V1_Health.Client(wrapping: client).check(.init(), options: options)
            return .answered
        } catch let error as RPCError where [.unimplemented, .permissionDenied, .unauthenticated].contains(error.code) {
            return .answered
        } catch {
            return .now - start >= timeout ? .silent : .closed
        }
    }
}

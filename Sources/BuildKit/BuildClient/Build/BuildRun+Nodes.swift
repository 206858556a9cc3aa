internal import ClientProtocol
internal import GRPCCore
internal import Synchronization

extension BuildRun {
    /// Between two questions whether a node still answers.
    private static let checkPeriod = Duration.seconds(5)
    /// A node that does not answer for so long counts as dead, if there is another one; nodes wait as long for a client.
    private static let silenceLimit = Duration.seconds(30)

    /// Runs a build at the first of several nodes that answers, and at the next one when that one dies or hangs before the
    /// result is there.
    ///
    /// The request is made again as it was, under the same reference: its steps that ran elsewhere are found there, or joined,
    /// and the node asks only for files that have no copy in the cluster.
    ///
    /// `lost` hears of each node that died, and how that showed; or that drains, with `HandedOver`.
    /// With `wantsReport` the node is asked for one at the end.
    ///
    /// - Throws: what the build failed with; `UnreachableError` when no node answers.
    package static func run(
        _ request: BuildRequest, atAnyOf addresses: [NodeAddress], tls: NodeConnection.TLS?, wantsReport: Bool = false,
        lost: @Sendable (NodeAddress, any Error) -> Void,
        report: @escaping @Sendable (ProgressUpdate) async -> Void
    ) async throws -> Outcome {
        let reference = randomID()
        let hasMoved = Mutex(false)
        let failover = FailoverState()
        var turns = addresses
        do {
            while true {
                do {
                    return try await inTurns(at: turns, tls: tls, lost: lost) { [count = turns.count] connection in
                        var run = BuildRun(request, on: connection, reference: reference)
                        run.traits = ["keeps-reference"]
                        if count > 1 { run.traits.append("has-other-nodes") }
                        if hasMoved.withLock({ exchange(&$0, with: true) }) {
                            run.traits += ["has-moved"] + failover.traits
                        }
                        run.failover = failover
                        if request.detachment != nil { run.traits.append("detached") }
                        let handover = Handover(reference: reference, home: connection, given: addresses, tls: tls)
                        do {
                            var outcome = try await handover.during { [run] in try await run.run(report) }
                            if wantsReport { outcome.report = await connection.report(of: reference) }
                            await request.trace?.end(nil, at: connection)
                            return outcome
                        } catch {
                            if !(error is HandedOver) { await request.trace?.end(error, at: connection) }
                            throw error
                        }
                    }
                } catch let move as HandedOver {
                    lost(move.from, move)
                    // The old address comes last: its node may be back by then, or others stand behind it.
                    turns =
                        [move.to] + Self.turns(after: move.from, in: addresses).filter { $0 != move.to } + [move.from]
                }
            }
        } catch var failure as BuildFailure where failure.isConnectionLost {
            failure.message +=
                "; give the command again with a live node in --addr, which reuses the steps of the other nodes"
                + " (those that still run wait 2 minutes for it, and begin anew later)"
            if addresses.count == 1 { failure.message += ". With several addresses a build goes on by itself" }
            throw failure
        }
    }

    /// Runs `body` at one node after the other round the list, each until it has died once.
    static func inTurns<Result: Sendable>(
        at addresses: [NodeAddress], tls: NodeConnection.TLS?, lost: @Sendable (NodeAddress, any Error) -> Void,
        _ body: @escaping @Sendable (NodeConnection) async throws -> Result
    ) async throws -> Result {
        var rest = addresses
        while true {
            let address = try await NodeConnection.firstListening(rest)
            rest = Self.turns(after: address, in: rest)
            do {
                return try await NodeConnection.with(anyOf: [address], tls: tls) { [rest] connection in
                    guard !rest.isEmpty else { return try await body(connection) }
                    return try await withThrowingTaskGroup(of: Result.self) { group in
                        defer { group.cancelAll() }
                        group.addTask { try await body(connection) }
                        group.addTask { throw try await silence(on: connection, others: rest) }
                        guard let result = try await group.next() else { throw CancellationError() }
                        return result
                    }
                }
            } catch {
                try Task.checkCancellation()
                // A node that lives has said why the build failed.
                guard !rest.isEmpty, !StandardOutput.hasBegun.load(ordering: .relaxed), await isGone(address, error)
                else { throw error }
                lost(address, error)
            }
        }
    }

    /// The addresses that are tried once a node has died: those behind it, then those before, which may be back.
    package static func turns(after lost: NodeAddress, in addresses: [NodeAddress]) -> [NodeAddress] {
        guard let index = addresses.firstIndex(of: lost) else { return addresses }
        return Array(addresses[(index + 1)...] + addresses[..<index])
    }

    /// Returns when the node has stopped answering, as one that hangs or is cut off does, and the work can go on at another.
    private static func silence(on connection: NodeConnection, others: [NodeAddress]) async throws -> BuildFailure {
        var options = NodeConnection.options
        options.timeout = silenceLimit
        while true {
            try await Task.sleep(for: checkPeriod)
            let asked = SuspendingClock.now
            // A refusal is an answer too.
            _ = try? await Grpc_Health_V1_Health.Client(wrapping: connection.client).check(.init(), options: options)
            guard .now - asked >= silenceLimit, !StandardOutput.hasBegun.load(ordering: .relaxed),
                (try? await NodeConnection.firstListening(others)) != nil
            else { continue }
            return BuildFailure(
                RPCError(code: .unavailable, message: "no answer for \(silenceLimit.components.seconds) s"))
        }
    }

    private static func isGone(_ address: NodeAddress, _ error: any Error) async -> Bool {
        if (error as? BuildFailure)?.isConnectionLost == true || error is UnreachableError { return true }
        if error is HandedOver { return false }
        // Whatever has become of the node since, nobody wants the build.
        if (error as? BuildFailure)?.isCancelledByCommand == true { return false }
        do {
            _ = try await NodeConnection.firstListening([address])
            return false
        } catch {
            return true
        }
    }
}

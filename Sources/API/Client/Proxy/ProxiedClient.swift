internal import GRPCCore
internal import GRPCTransport
internal import Interfaces
internal import Protos
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// One connection of a stock client, whose calls all go to one node at a time.
///
/// They move together, because the targets of a bake use each other's sessions.
final class ProxiedClient: Sendable {
    private typealias Control = Moby_Buildkit_V1_Control

    /// The time for which a new client waits for a node; buildx gives up after 20 s, and would hide the cause.
    private static let startTimeout = Duration.seconds(15)
    /// The number of addresses at which a build is cancelled at a time; one may hang.
    private static let cancelledAtMax = 2
    private static let cancelRetryDelay = Duration.seconds(4)
    /// The services whose other methods take one request message, and can be called again.
    private static let repeatableServices: Set = [
        "moby.buildkit.v1.Control", "containerd.services.content.v1.Content", "grpc.health.v1.Health",
    ]

    private struct State {
        /// Fails when the failover policy gives up.
        var attempt = Promise<ProxyAttempt>()
        /// With the number of their calls in progress.
        var builds: [String: (build: ProxiedBuild, calls: Int)] = [:]
        var sessions: [String: ProxiedSession] = [:]
        /// `ClientTraits.group` for new builds; it changes when a build ends, because later ones cannot share its steps.
        var group = ClientBuild.randomID()
        var linked: LinkedBuilds = LinkedBuilds()
        /// Of the builds that wait for linked ones.
        var verdicts: [String: Promise<LinkedBuilds.Verdict>] = [:]
    }

    /// For all sessions, because the output of one target of a bake may lie in the context of another.
    let contexts: SentContexts = SentContexts()
    private let proxy: FailoverProxy
    private let state = Mutex(State())

    init(of proxy: FailoverProxy) { self.proxy = proxy }

    /// Provides one attempt after another, until the client disconnects.
    func run(for caller: CallerConnection) async {
        try? await firstToEnd {
            await caller.waitUntilClosed()
        } or: { [self] in
            do { try await makeAttempts() } catch {
                try Task.checkCancellation()
                let text =
                    "no node accepts the build: \(Self.cause(of: error)). Check the cluster with "
                    + "`peerbuild status`, and run the build again"
                proxy.log(text)
                proxy.gaveUp.withLock { $0 = .now }
                state.withLock(\.attempt).fail(RPCError(proxy: text))
            }
            caller.sendGoAway()
            await caller.waitUntilClosed()
        }
    }

    private func makeAttempts() async throws {
        let addresses = proxy.addresses.withLock { $0 }
        // buildx connects several times before it reports an error.
        let hasWaited = proxy.gaveUp.withLock { $0.map { .now - $0 < Self.startTimeout } ?? false }
        let timeout = hasWaited ? nil : Self.startTimeout
        try await ClientBuild.withMigration(at: addresses, tls: proxy.tls, startTimeout: timeout) {
            [proxy] address, error in
            proxy.log(Self.describe(error, at: address))
            proxy.addresses.withLock { $0 = $0.filter { $0 != address } + $0.filter { $0 == address } }
        } _: { [self] connection, hasOtherNodes in
            let migration = BuildMigration(
                coordinator: connection, addresses: addresses, tls: proxy.tls, references: { await self.movableBuilds })
            let attempt = ProxyAttempt(on: connection, hasOtherNodes: hasOtherNodes, migration: migration)
            contexts.beginAttempt()
            state.withLock(\.attempt).fulfil(attempt)
            do { try await migration.during { try await attempt.failure.value } } catch {
                state.withLock { $0.attempt = Promise() }
                attempt.end.fulfil(Self.describe(error, at: connection.address))
                throw error
            }
        }
    }

    private static func describe(_ error: any Error, at address: APIAddress) -> String {
        if error is BuildMigrated { return "the node at \(address) is draining" }
        return "lost the node at \(address) (\(cause(of: error)))"
    }

    private static func cause(of error: any Error) -> String {
        switch error {
        // The health check cancels the attempt of a node that hangs.
        case is CancellationError: "no answer"
        case let error as SolveError: error.message
        case let error as UnreachableError: error.failures.map { "\($0.address): \($0.reason)" }.joined(separator: ", ")
        default: "\(error)"
        }
    }

    /// The references of the running builds; nil if one of them cannot be repeated.
    private var movableBuilds: [String]? {
        get async {
            var references: [String] = []
            for build in state.withLock({ $0.builds.values.map(\.build) }) where await build.isRunning {
                guard await build.obstacle == nil else { return nil }
                references.append(build.reference)
            }
            return references
        }
    }

    /// Runs `body` in one attempt after another while it throws `ProxyAttempt.Lost`.
    ///
    /// `onLoss` gets the cause of each loss before the next node is awaited, and may end the call by throwing.
    func repeating<Value: Sendable>(
        isolation: isolated (any Actor)? = #isolation, _ body: (ProxyAttempt) async throws -> Value,
        onLoss: (String) async throws -> Void = { _ in }
    ) async throws -> Value {
        while true {
            let attempt = try await state.withLock(\.attempt).value
            do { return try await body(attempt) } catch is ProxyAttempt.Lost {
                try await onLoss(attempt.end.value)
            }
        }
    }

    /// Ends the steps of a build that the client has cancelled, if the node that has its `Solve` cannot do that.
    ///
    /// They would otherwise wait for a failover.
    func cancel(_ reference: String, lastSentIn attempt: ProxyAttempt) async {
        if attempt.end.outcome == nil, await attempt.connection.checkHealth(within: .seconds(1)) == .answered { return }
        let addresses = proxy.addresses.withLock { $0 }
        _ = try? await withTimeout(FailoverPolicy.redialTimeout) { [proxy] in
            await addresses.firstResult(limit: Self.cancelledAtMax) { address -> Bool? in
                try? await NodeConnection.with(anyOf: [address], tls: proxy.tls) { connection in
                    while true {
                        do {
                            _ = try await connection.builds.cancel(.with { $0.ref = reference })
                            return true
                        } catch let error as RPCError where error.code != .failedPrecondition {
                            // Nodes know of the steps only once they have given up the coordinator.
                            try await Task.sleep(for: Self.cancelRetryDelay)
                        }
                    }
                }
            }
        }
    }

    func session(_ id: String) -> ProxiedSession? { state.withLock { $0.sessions[id] } }

    // MARK: Linked builds

    func link(_ reference: String, _ links: LinkedBuilds.Links) {
        state.withLock { $0.linked.update(reference, links: links) }
    }

    /// Waits until the builds that are linked with a finished one have finished too.
    func verdict(on reference: String, with runs: [UsedRun]) async throws -> LinkedBuilds.Verdict {
        let verdict: Promise<LinkedBuilds.Verdict> = Promise()
        decide { state in
            state.verdicts[reference] = verdict
            return state.linked.finished(reference, with: runs)
        }
        guard try await verdict.value == .runAgain else { return try await verdict.value }
        proxy.log("repeating build \(reference), because one of its steps has run again for a linked target")
        contexts.beginAttempt()
        return .runAgain
    }

    func unlink(_ reference: String) {
        decide { state in
            state.verdicts[reference] = nil
            return state.linked.remove(reference)
        }
    }

    private func decide(_ change: (inout State) -> [String: LinkedBuilds.Verdict]) {
        let decided: [(Promise<LinkedBuilds.Verdict>?, LinkedBuilds.Verdict)] = state.withLock { state in
            let verdicts: [String: LinkedBuilds.Verdict] = change(&state)
            return verdicts.map { (state.verdicts.removeValue(forKey: $0.key), $0.value) }
        }
        for (promise, verdict) in decided { promise?.fulfil(verdict) }
    }

    // MARK: Calls

    /// Serves one call, and returns its trailers.
    func serve(_ call: RelayedCall) async throws -> Metadata {
        let service = call.method.service.fullyQualifiedService
        let buildID: String = call.header(ClientBuild.buildIDKey) ?? ""
        switch call.method.fullyQualifiedMethod {
        case Control.Method.Session.descriptor.fullyQualifiedMethod:
            let session = ProxiedSession(call, contexts: contexts)
            state.withLock { $0.sessions[session.id] = session }
            defer { state.withLock { if $0.sessions[session.id] === session { $0.sessions[session.id] = nil } } }
            return try await session.serve(for: self)
        case Control.Method.Solve.descriptor.fullyQualifiedMethod:
            let request = try await call.request()
            let message = try Moby_Buildkit_V1_SolveRequest(serializedBytes: request)
            var call = call
            call.metadata.addString("group=" + state.withLock(\.group), forKey: ClientTraits.header)
            defer { state.withLock { $0.group = ClientBuild.randomID() } }
            return try await withBuild(message.ref) { try await $0.solve(call, request, session: message.session) }
        case Control.Method.Status.descriptor.fullyQualifiedMethod:
            let request = try await call.request()
            return try await withBuild(Moby_Buildkit_V1_StatusRequest(serializedBytes: request).ref) {
                try await $0.status(call, request)
            }
        case Peerbuild_V1_Builds.Method.HandOver.descriptor.fullyQualifiedMethod:
            throw RPCError(code: .unimplemented, message: "the proxy moves builds itself")
        case Moby_Buildkit_V1_Frontend_LLBBridge.Method.ExecProcess.descriptor.fullyQualifiedMethod:
            return try await withBuild(buildID) { try await $0.exec(call) }
        case _ where service == Moby_Buildkit_V1_Frontend_LLBBridge.descriptor.fullyQualifiedService:
            return try await withBuild(buildID) { try await $0.gateway(call, call.request()) }
        case _ where Self.repeatableServices.contains(service) && call.method.method != "Write":
            return try await forward(call, call.request())
        default:
            return try await repeating { attempt in
                try await attempt.run { try await call.relay(to: attempt.connection.transport) }
            } onLoss: {
                throw RPCError(code: .unavailable, message: $0)
            }
        }
    }

    /// A build's calls arrive in any order, and it is forgotten with the last one.
    private func withBuild(
        _ reference: String, _ body: (ProxiedBuild) async throws -> Metadata
    ) async throws -> Metadata {
        let build = state.withLock { state in
            let (build, calls) = state.builds[reference] ?? (ProxiedBuild(reference, of: self), 0)
            state.builds[reference] = (build, calls + 1)
            return build
        }
        defer {
            state.withLock { state in
                state.builds[reference]?.calls -= 1
                if state.builds[reference]?.calls == 0 { state.builds[reference] = nil }
            }
        }
        return try await body(build)
    }

    /// Passes on a call that belongs to no running build; a stream that has begun continues if it begins alike.
    func forward(_ call: RelayedCall, _ request: [UInt8]) async throws -> Metadata {
        // buildx reads one record after a build, which another node words differently.
        let query =
            call.method.method == "ListenBuildHistory"
            ? try Moby_Buildkit_V1_BuildHistoryRequest(serializedBytes: request) : nil
        guard
            query.map({ !$0.earlyExit || $0.ref.isEmpty })
                ?? ["Prune", "Read", "List", "Watch"].contains(call.method.method)
        else {
            let (response, trailers) = try await repeating { attempt in
                var response: [[UInt8]] = []
                let trailers = try await attempt.call(call.method, call.metadata, request) { response += $0 }
                return (response, trailers)
            }
            try await call.send(response)
            return trailers
        }
        var sent = (count: 0, hash: Hasher().finalize())
        return try await repeating { attempt in
            var (count, hasher) = (0, Hasher())
            return try await attempt.call(call.method, call.metadata, request, head: call.respond) { messages in
                for message in messages {
                    message.withUnsafeBytes { hasher.combine(bytes: $0) }
                    count += 1
                    if count > sent.count {
                        sent = (count, hasher.finalize())
                        try await call.send([message])
                    } else if count == sent.count, hasher.finalize() != sent.hash {
                        throw RPCError(proxy: "the node was lost during \(call.method.method); run the command again")
                    }
                }
            }
        }
    }
}

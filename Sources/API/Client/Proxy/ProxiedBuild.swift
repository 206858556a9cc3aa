internal import Foundation
internal import GRPCCore
internal import GRPCTransport
internal import Interfaces
internal import Protos
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// The calls of one build, which the proxy repeats at each coordinator.
actor ProxiedBuild {
    private typealias Bridge = Moby_Buildkit_V1_Frontend_LLBBridge.Method
    private typealias ExecMessage = Moby_Buildkit_V1_Frontend_ExecMessage

    private static let divergence: String = "a step that linked targets share has run again for one of them"

    let reference: String
    private let client: ProxiedClient
    private let failover = FailoverState()
    private var log = GatewayLog()
    /// Nil before `Solve`.
    private var sessionID: String?
    /// The ID of the attempt in which `Solve` was first sent.
    private var firstAttempt: String?
    /// The ID of the attempt whose node knows the results of the log.
    private var loggedAttempt: String?
    /// By the ID of the attempt; fulfilled when the log has been replayed there.
    private var replays: [String: Promise<Void>] = [:]
    /// Fulfilled when `Solve` has its first response from a node.
    private let solved = Promise<Void>()
    /// The number of times that `LinkedBuilds` has had the build run again.
    private var repeats: Int = 0
    private var returnRequest: [UInt8]?

    init(_ reference: String, of client: ProxiedClient) {
        self.reference = reference
        self.client = client
    }

    var isRunning: Bool { sessionID != nil && solved.outcome == nil }

    /// Why the build cannot be repeated, with the remedy.
    var obstacle: String? { log.obstacle ?? sessionID.flatMap(client.session)?.obstacle }

    private func checkIsRepeatable(after loss: String) throws {
        // The client has already reported why the build has failed.
        if let status = log.returnedError { throw RPCError(status) }
        guard let obstacle else { return }
        throw RPCError(proxy: "\(loss), and the build cannot continue on another node, because \(obstacle)")
    }

    /// A repeat at the same node needs another ID than the build that has ended there.
    private func id(of attempt: ProxyAttempt) -> String { "\(attempt.id)-\(repeats)" }

    private func metadata(_ metadata: Metadata, in attempt: ProxyAttempt) -> Metadata {
        var metadata = metadata
        if firstAttempt ?? id(of: attempt) != id(of: attempt) {
            metadata.addString(id(of: attempt), forKey: ClientTraits.attemptHeader)
        }
        return metadata
    }

    // MARK: Solve

    func solve(_ call: RelayedCall, _ request: [UInt8], session: String) async throws -> Metadata {
        // The node decides about a reference that is used twice.
        guard sessionID == nil else { return try await client.forward(call, request) }
        sessionID = session
        defer { client.unlink(reference) }
        while true {
            var response: Moby_Buildkit_V1_SolveResponse = try await solveResponse(to: call, request)
            let runs: String = response.exporterResponse.removeValue(forKey: UsedRun.responseKey) ?? ""
            switch try await client.verdict(on: reference, with: runs.split(separator: ",").compactMap(UsedRun.init)) {
            case .respond:
                try await call.send([response.serializedBytes()])
                return [:]
            case .runAgain: try prepareRepeat()
            case .fail: throw RPCError(proxy: Self.divergence + " each time; run the bake again")
            }
        }
    }

    private func prepareRepeat() throws {
        if let obstacle {
            throw RPCError(proxy: "\(Self.divergence), and this target cannot be repeated, because \(obstacle)")
        }
        repeats += 1
        // The response to `Solve` may have overtaken that to `Return`.
        let method: String = Bridge.Return.descriptor.method
        if let returnRequest, log.calls.last?.method != method { _ = try log.record(method, returnRequest, []) }
    }

    private func solveResponse(to call: RelayedCall, _ request: [UInt8]) async throws -> Moby_Buildkit_V1_SolveResponse
    {
        defer {
            solved.fulfil(())
            for replay in replays.values { replay.fulfil(()) }
        }
        var last: ProxyAttempt?
        defer {
            if Task.isCancelled, let last {
                Task { [client, reference] in await client.cancel(reference, lastSentIn: last) }
            }
        }
        let response = try await client.repeating { attempt in
            firstAttempt = firstAttempt ?? id(of: attempt)
            last = attempt
            var headers = metadata(call.metadata, in: attempt)
            for trait in failover.traitsOfNextAttempt(hasOtherNodes: attempt.hasOtherNodes) {
                headers.addString(trait, forKey: ClientTraits.header)
            }
            async let _: Void = replayLog(in: attempt)
            return try await attempt.unary(call.method, headers, request, starts: true)
        } onLoss: {
            try checkIsRepeatable(after: $0)
        }
        return try Moby_Buildkit_V1_SolveResponse(serializedBytes: response)
    }

    // MARK: Gateway calls

    func gateway(_ call: RelayedCall, _ request: [UInt8]) async throws -> Metadata {
        let response: [UInt8]
        if call.method.method == Bridge.Return.descriptor.method {
            returnRequest = request
            // Once `Solve` has the build's outcome, no other node will know the build.
            response = try await firstToEnd {
                try await self.gatewayResponse(to: call, request)
            } or: { [solved] in
                try await solved.value
                return try Moby_Buildkit_V1_Frontend_ReturnResponse().serializedBytes()
            }
        } else {
            response = try await gatewayResponse(to: call, request)
        }
        try await call.send([response])
        return [:]
    }

    private func gatewayResponse(to call: RelayedCall, _ request: [UInt8]) async throws -> [UInt8] {
        try await client.repeating { attempt in
            try await waitForReplay(in: attempt)
            let translated = try log.translated(request, of: call.method.method)
            let response = try await attempt.unary(call.method, metadata(call.metadata, in: attempt), translated)
            // The next attempt may have read the log already.
            guard attempt.end.outcome == nil else { throw ProxyAttempt.Lost() }
            if log.isEmpty { loggedAttempt = id(of: attempt) }
            defer { if isRunning { client.link(reference, log.links) } }
            return try log.record(call.method.method, request, response)
        } onLoss: {
            try checkIsRepeatable(after: $0)
        }
    }

    nonisolated func exec(_ call: RelayedCall) async throws -> Metadata {
        // The ID of the last process that has a terminal.
        let shell = Mutex<String?>(nil)
        return try await client.repeating { attempt in
            var call = call
            call.metadata = await metadata(call.metadata, in: attempt)
            return try await attempt.run { [call] in
                try await call.relay(to: attempt.connection.transport) {
                    let message = try ExecMessage(serializedBytes: $0)
                    if message.init_p.tty, message.init_p.fds.contains(1) { shell.withLock { $0 = message.processID } }
                }
            }
        } onLoss: { loss in
            let error = RPCError(proxy: "\(loss), and a container cannot move to another node; run the build again")
            // buildx does not show the error of a debug shell.
            if let id = shell.withLock({ $0 }) {
                let text = Data("\r\n\(error.message)\r\n".utf8)
                let output = ExecMessage.with {
                    $0.processID = id
                    $0.file.fd = 1
                    $0.file.data = text
                }
                try await call.send([output.serializedBytes()])
            }
            throw error
        }
    }

    private func replay(in attempt: ProxyAttempt) -> Promise<Void> {
        let replay = replays[id(of: attempt)] ?? Promise()
        replays[id(of: attempt)] = replay
        return replay
    }

    private func waitForReplay(in attempt: ProxyAttempt) async throws {
        guard isRunning, !log.isEmpty, loggedAttempt != id(of: attempt) else { return }
        let replay = replay(in: attempt)
        try await attempt.unlessLost { try await replay.value }
    }

    /// Repeats the logged calls; if a response differs, the build fails at the node, so that its record has the reason.
    private func replayLog(in attempt: ProxyAttempt) async {
        guard !log.isEmpty, loggedAttempt != id(of: attempt) else { return }
        let headers = metadata([ClientBuild.buildIDKey: .string(reference)], in: attempt)
        log.beginReplay()
        do {
            // Otherwise a cache hit would skip them, and keep the run that has caused this repeat.
            for request in repeats > 0 ? try log.inputEvaluations : [] {
                _ = try await attempt.unary(Bridge.Solve.descriptor, headers, request)
            }
            for call in log.calls {
                let method = MethodDescriptor(service: Bridge.Solve.descriptor.service, method: call.method)
                try await log.verify(
                    attempt.unary(method, headers, log.translated(call.request, of: call.method)), of: call)
            }
            loggedAttempt = id(of: attempt)
            replay(in: attempt).fulfil(())
        } catch {
            guard !(error is ProxyAttempt.Lost), !Task.isCancelled else { return }
            let cause = (error as? RPCError).map(Google_Rpc_Status.init)?.message ?? "\(error)"
            let failure = RPCError(
                proxy: "the build has lost its node, and cannot continue with the same inputs: \(cause); run it again")
            replay(in: attempt).fail(failure)
            let returned = Moby_Buildkit_V1_Frontend_ReturnRequest.with { $0.error = Google_Rpc_Status(failure) }
            _ = try? await attempt.unary(Bridge.Return.descriptor, headers, returned.serializedBytes())
        }
    }

    // MARK: Status

    nonisolated func status(_ call: RelayedCall, _ request: [UInt8]) async throws -> Metadata {
        var progress = ContinuedProgress()
        func send(_ update: ProgressUpdate?) async throws {
            if let update, update != ProgressUpdate() { try await call.send([update.serializedBytes()]) }
        }
        do {
            try await client.repeating { attempt in
                let headers = await metadata(call.metadata, in: attempt)
                _ = try await attempt.call(call.method, headers, request, head: call.respond) { messages in
                    for message in messages {
                        let update = try ProgressUpdate(serializedBytes: message)
                        failover.record(update)
                        let isLeaving = attempt.migration.hasBegun
                        try await send(progress.continued(update.displayed, isLeaving: isLeaving, at: .now))
                    }
                }
                // The stream also ends when the node hands the build over.
                guard await isRunning else { return }
                try await attempt.unlessLost { [solved] in try await solved.value }
            } onLoss: { loss in
                guard solved.outcome == nil else { throw CancellationError() }
                try await send(progress.lost(loss, at: .now))
                try await checkIsRepeatable(after: loss)
            }
        } catch {
            // `Solve` has the build's outcome, which the client would replace with this error.
            guard await sessionID != nil else { throw error }
        }
        try await send(progress.ended(at: .now))
        return [:]
    }
}

internal import Admission
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Interfaces
internal import LLB
internal import Logging
internal import Scheduler
internal import Solver
internal import Synchronization
internal import Tasks
internal import Telemetry
internal import Worker

/// Running operations in slots.
extension Executor {
    /// The maximum number of builds that a waiting step lists, and the maximum length of each reference.
    private static let holdersListedMax = 4
    private static let referenceBytesMax = 64

    /// Runs `body` in a slot.
    ///
    /// Exec steps and file operations have separate slots. Image pulls need none, because the network bounds them. An
    /// OOM-killed step is retried once on an otherwise empty node, unless it already had most of the memory. An
    /// untrusted step is retried beside the others, or it could keep the node empty. If it is not retried here, its
    /// failure has an `OOMKill`, by which the coordinator looks for a larger node.
    func inSlot<T: Sendable>(
        _ execution: StepRun, _ observer: StepRequest.Observer,
        _ body: @Sendable (StepResourceOptions) async throws -> T
    ) async throws -> T {
        var request = SlotRequest(
            build: execution.build.id, isFromPeer: execution.isFromPeer, priority: execution.build.priority)
        request.scope = execution.build.scope
        request.account = shares.account(of: request.scope)
        switch execution.operation.op {
        case .exec:
            request.estimate = execution.estimate
            // With a larger estimate, an untrusted step would wait for an empty node, and its tenant behind it.
            if request.account.isUntrusted, let bytes = runner.node.memory?.untrustedBytes {
                request.estimate?.memoryBytes = min(execution.estimate?.memoryBytes ?? 0, bytes - bytes / 16)
            }
            while true {
                request.isExclusive = execution.starts.runsAlone && !request.account.isUntrusted
                if let value = try await attempt(request, execution, observer, body) { return value }
            }
        case .file, .merge, .diff:
            let notice = notice("\(fileSlots.count) file operation slots", observer)
            return try await fileSlots.withSlot(request, notice: notice) { _ in try await body(StepResourceOptions()) }
        default: return try await body(StepResourceOptions())
        }
    }

    /// Runs a step in a slot and reports its usage; returns nil if it must be retried.
    private func attempt<T: Sendable>(
        _ request: SlotRequest, _ execution: StepRun, _ observer: StepRequest.Observer,
        _ body: @Sendable (StepResourceOptions) async throws -> T
    ) async throws -> T? {
        let (requestedAt, wait) = (clock.elapsed, Span.begin("wait for a slot"))
        return try await slots.withSlot(request, notice: notice("\(slots.count) slots", observer)) { slot in
            wait?.end()
            counters.meters.update { $0.queueWaits.add(clock.elapsed - requestedAt) }
            let report = Mutex<(usage: StepUsage, kill: MemoryUsage.OOMKill?)?>(nil)
            // A step in a spare slot gets more CPU weight than all regular slots together.
            let share = StepResourceOptions(
                cpuWeight: slot.isSpare ? slots.count + 1 : 1,
                expectedBytes: request.isExclusive ? nil : request.memoryBytes,
                reportCPUs: slot.reportCPUs, reportSample: observer.measured
            ) { measured, kill in
                var usage = measured
                usage.build = execution.build.id.rawValue
                usage.markShortages(
                    cpus: runner.cpuCount, limitBytes: execution.memoryLimitBytes, wasKilled: kill != nil)
                report.withLock { $0 = (usage, kill) }
                observer.measured(usage)
            }
            do { return try await body(share) } catch let error as OperationError where error.exitCode != nil {
                guard case (let use, let kill?)? = report.withLock({ $0 }) else { throw error }
                let runsAgain = Self.mayFitAlone(use, error) && execution.starts.next(after: .outOfMemory) != .report
                let line = oomMessage(kill, use, request, limitBytes: execution.memoryLimitBytes, runsAgain: runsAgain)
                observer.log(2, Array("peerbuild: \(line)\n".utf8))
                logger.warning("\(line)", metadata: ["step": "\(execution.name)"])
                if runsAgain { return nil }
                switch error {
                case .limitExceeded(.memory, _, _), .limitExceeded(.untrustedMemory, _, _):
                    var failure = VertexFailure("\(error)", exitCode: error.exitCode)
                    failure.oomKill = OOMKill(node: dialer.selfID, usage: use)
                    throw failure
                default: throw error
                }
            }
        }
    }

    /// Whether a step ran out of memory while other steps held a substantial part of it.
    private static func mayFitAlone(_ use: StepUsage, _ error: OperationError) -> Bool {
        switch error {
        case .limitExceeded(.memory(let bytes), _, _): bytes.map { use.peakBytes < $0 / 4 * 3 } ?? true
        case .limitExceeded(.untrustedMemory(let bytes), _, _): use.peakBytes < bytes / 4 * 3
        default: false
        }
    }

    private func oomMessage(
        _ kill: MemoryUsage.OOMKill, _ use: StepUsage, _ request: SlotRequest, limitBytes: Int64?, runsAgain: Bool
    ) -> String {
        let start = "a process of this step was OOM-killed"
        guard kill == .nodeOutOfMemory else {
            let limit = limitBytes.map { " of " + Self.size($0) } ?? ""
            return "\(start) because the step exceeded its memory limit\(limit); raise --memory"
        }
        let cause =
            "\(start) at \(Self.size(use.peakBytes)) because node \(dialer.name(of: dialer.selfID)) ran out of memory"
        if request.account.isUntrusted {
            return "\(cause) for untrusted steps" + (runsAgain ? "; retrying it once" : "")
        }
        if runsAgain { return "\(cause); retrying the step once with no other steps on the node" }
        return request.isExclusive ? "\(cause), although no other step was running" : cause
    }

    private func notice(_ slotsDescription: String, _ observer: StepRequest.Observer) -> Slots.Notice {
        { wait, holders, isOver in
            let node = dialer.name(of: dialer.selfID)
            let line =
                switch wait {
                case .slot, .limit: "waiting for one of the \(slotsDescription) of \(node)"
                case .memory(let bytes): "waiting for memory on \(node): the step needs about \(Self.size(bytes))"
                case .emptyNode: "waiting for the other steps on \(node) to finish before running alone"
                case .otherStep: "waiting for another step that needs the memory of \(node)"
                }
            observer.progress(ProgressStatus(line + Self.describe(holders), isDone: isOver))
        }
    }

    private static func describe(_ holders: [BuildID]) -> String {
        guard !holders.isEmpty else { return "" }
        // References are chosen by clients, so they are sanitized and truncated.
        let names = holders.prefix(holdersListedMax).map {
            BuildTraceContext.line($0.rawValue, bytesMax: referenceBytesMax)
        }
        let rest = holders.count > names.count ? " and \(holders.count - names.count) more" : ""
        return "; slots are held by \(holders.count == 1 ? "build" : "builds") " + names.joined(separator: ", ") + rest
    }

    private static func size(_ bytes: Int64) -> String { "\(bytes >> 20) MiB" }
}

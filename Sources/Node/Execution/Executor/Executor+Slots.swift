internal import Admission
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Interfaces
internal import LLB
internal import Logging
internal import Scheduler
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
    /// untrusted step is retried beside the others, or it could keep the node empty.
    func inSlot<T: Sendable>(
        _ execution: StepRequest, _ observer: StepRequest.Observer,
        _ body: @Sendable (StepResourceOptions) async throws -> T
    ) async throws -> T {
        var request = SlotRequest(
            build: execution.build.id, isFromPeer: execution.isFromPeer, priority: execution.build.priority)
        request.scope = execution.build.scope
        request.account = shares.account(of: request.scope)
        switch execution.operation.op {
        case .exec:
            request.name = RunTimeEstimates.normalize(execution.name)
            request.estimate = execution.estimate
            request.memoryBytesMax = execution.resources.flatMap { $0.memory > 0 ? $0.memory : nil }
            if let value = try await attempt(request, isRetry: false, execution, observer, body) { return value }
            request.isExclusive = !request.account.isUntrusted
            guard let value = try await attempt(request, isRetry: true, execution, observer, body) else {
                preconditionFailure("\(execution.name) was to run a third time")
            }
            return value
        case .file, .merge, .diff:
            let notice = notice("\(fileSlots.count) file operation slots", observer)
            return try await fileSlots.withSlot(request, notice: notice) { _ in try await body(StepResourceOptions()) }
        default: return try await body(StepResourceOptions())
        }
    }

    /// Runs a step in a slot and records its memory usage; returns nil if it must be retried.
    private func attempt<T: Sendable>(
        _ request: SlotRequest, isRetry: Bool, _ execution: StepRequest, _ observer: StepRequest.Observer,
        _ body: @Sendable (StepResourceOptions) async throws -> T
    ) async throws -> T? {
        let (requestedAt, wait) = (clock.elapsed, Span.begin("wait for a slot"))
        return try await slots.withSlot(request, notice: notice("\(slots.count) slots", observer)) { isSpare in
            wait?.end()
            counters.meters.update { $0.queueWaits.add(clock.elapsed - requestedAt) }
            let report = Mutex<MemoryUsage?>(nil)
            let expectedBytes = request.isExclusive ? nil : await slots.expectedBytes(of: request)
            // A step in a spare slot gets more CPU weight than all regular slots together.
            let share = StepResourceOptions(cpuWeight: isSpare ? slots.count + 1 : 1, expectedBytes: expectedBytes) {
                use in
                report.withLock { $0 = use }
            }
            let result: Result<T, any Error>
            do { result = .success(try await body(share)) } catch { result = .failure(error) }
            let use = report.withLock(\.self)
            // Record this before the slot is released, because the next step may have the same name.
            if let use { await slots.measured(request, peakBytes: use.peakBytes) }
            guard case .failure(let error as OperationError) = result, error.exitCode != nil, let use,
                let kill = use.kill
            else { return try result.get() }
            let runsAgain = !isRetry && Self.mayFitAlone(use, error)
            let line = oomMessage(kill, use, request, runsAgain: runsAgain)
            observer.log(2, Array("peerbuild: \(line)\n".utf8))
            logger.warning("\(line)", metadata: ["step": "\(execution.name)"])
            return runsAgain ? nil : try result.get()
        }
    }

    /// Whether a step ran out of memory while other steps held a substantial part of it.
    private static func mayFitAlone(_ use: MemoryUsage, _ error: OperationError) -> Bool {
        switch error {
        case .limitExceeded(.memory(let bytes), _, _): bytes.map { use.peakBytes < $0 / 4 * 3 } ?? true
        case .limitExceeded(.untrustedMemory(let bytes), _, _): use.peakBytes < bytes / 4 * 3
        default: false
        }
    }

    private func oomMessage(
        _ kill: MemoryUsage.OOMKill, _ use: MemoryUsage, _ request: SlotRequest, runsAgain: Bool
    ) -> String {
        let start = "a process of this step was OOM-killed"
        guard kill == .nodeOutOfMemory else {
            let limit = request.memoryBytesMax.map { " of " + Self.size($0) } ?? ""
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
                case .memory(let bytes): "waiting for memory on \(node): a similar step used \(Self.size(bytes))"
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

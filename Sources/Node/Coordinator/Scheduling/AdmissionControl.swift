internal import ClusterModel
internal import Execution
internal import Interfaces
internal import LLB
internal import Scheduler
internal import Solver
internal import Tasks

/// Limits the vertices that a coordinator dispatches at once, in total and per build.
///
/// The others wait here, where builds share the capacity as they share slots, and not in the nodes' queues.
struct AdmissionControl: Sendable {
    /// Together with the spare slots, this is below the stream limit of one link and `SlotQueue.waitingMaxDefault`.
    static let verticesMax = 512

    /// Has no queue limit, because the builds and their graphs bound the waiting vertices.
    private let slots: Slots

    init(clock: any NodeClock) {
        slots = Slots(
            count: Self.verticesMax, spare: SlotQueue.spareSlots(beside: Self.verticesMax), waitingMax: .max,
            clock: clock)
    }

    /// Runs `body` once the work is admitted; throws `CancellationError` if the task is cancelled before.
    func admitting<T: Sendable>(_ work: Dispatcher.Work, _ body: @Sendable () async -> T) async throws -> T {
        var request = SlotRequest(build: work.parallelism.build, priority: work.build.priority)
        // Only `RUN` steps count against the build's limit.
        if case .exec = work.vertex.operation.op {
            request.stepsMax = work.parallelism.stepsMax
        } else {
            request.build = "\(request.build) files"
        }
        let notice: Slots.Notice = { [broadcaster = work.broadcaster] wait, _, isOver in
            let line =
                if case .limit(let steps) = wait {
                    "waiting for another step of this build, whose max-parallelism is \(steps)"
                } else {
                    "waiting: the coordinator has reached its limit of \(Self.verticesMax) steps in progress"
                }
            broadcaster.status(ProgressStatus(line, isDone: isOver))
        }
        return try await slots.withSlot(request, notice: notice) { _ in await body() }
    }
}

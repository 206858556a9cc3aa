internal import Interfaces
internal import ClusterModel
internal import Execution
internal import LLB
internal import Scheduler
internal import Solver
internal import Tasks

/// Bounds the vertices that a home gives to nodes at once, in all and for each build.
///
/// The rest waits here, where builds take turns as they do for slots, and fills no node's queue.
struct AdmissionControl: Sendable {
    /// With the spare places fewer than the streams of one link, and than `SlotQueue.waitingMaxDefault`.
    static let verticesMax = 512

    /// The home's builds and their graphs bound the vertices that wait.
    private let slots: Slots

    init(clock: any NodeClock) {
        slots = Slots(
            count: Self.verticesMax, spare: SlotQueue.spareSlots(beside: Self.verticesMax), waitingMax: .max,
            clock: clock)
    }

    /// Calls `body` when it is the work's turn; throws `CancellationError` when the task is cancelled before.
    func admitting<T: Sendable>(_ work: Dispatcher.Work, _ body: @Sendable () async -> T) async throws -> T {
        var request = SlotRequest(build: work.parallelism.build, priority: work.build.priority)
        // Only steps count against the build's limit.
        if case .exec = work.vertex.operation.op {
            request.stepsMax = work.parallelism.stepsMax
        } else {
            request.build = "\(request.build) files"
        }
        let notice: Slots.Notice = { [feed = work.feed] wait, _, isOver in
            let line =
                if case .limit(let steps) = wait {
                    "waiting for another step of this build, whose max-parallelism is \(steps)"
                } else {
                    "waiting: the coordinator has reached its limit of \(Self.verticesMax) steps in progress"
                }
            feed.status(ProgressStatus(line, isDone: isOver))
        }
        return try await slots.withSlot(request, notice: notice) { _ in await body() }
    }
}

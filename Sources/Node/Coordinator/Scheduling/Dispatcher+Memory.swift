internal import Cluster
internal import ClusterModel
internal import Execution
internal import Interfaces
internal import LLB
internal import Scheduler
internal import Solver
internal import Synchronization

/// The usage of a dispatched step's runs.
final class MeasuredRuns: Sendable {
    private let state = Mutex<StepUsage?>(nil)

    /// The last run, with the highest peak of all: an earlier one may have been killed at a peak that the last one's
    /// samples have missed.
    var usage: StepUsage? { state.withLock { $0 } }

    func add(_ run: StepUsage) {
        state.withLock { usage in
            let peakBytes = max(run.peakBytes, usage?.peakBytes ?? 0)
            usage = run
            usage?.peakBytes = peakBytes
        }
    }
}

/// Finds a node with enough memory for a step, and learns what the step needs; the shell of `MemoryNeed`.
extension Dispatcher {
    /// Runs a vertex, and once more on a larger node if it is killed for lack of memory.
    func runWithEnoughMemory(_ work: Work) async -> SolverEvent {
        let choices: [PlacementConstraints]
        do { choices = try constraints(of: work) } catch { return .failed(work.id, error) }
        var work = work
        if let largest = await nodeTooSmall(for: work, choices) {
            let needed = "the step needed \(work.memory.requiredBytes >> 20) MiB of memory before"
            work.broadcaster.status(.done("\(needed), and \(Self.describe(largest))"))
        }
        var wait = await waitForNode(work, choices)
        var outcome = await run(work, among: choices, after: wait)
        var announcedBytes: Int64 = 0
        while case .failed(_, var failure) = outcome, let kill = failure.oomKill, !Task.isCancelled {
            let verdict = work.memory.killed(kill, announcedBytes: announcedBytes)
            if verdict != .repeatMove {
                await scheduler.learn(work.vertex.profileName, in: work.step.build.scope, isShared: true) {
                    $0.add(kill)
                }
            }
            let shortage = "the step needs more than \(kill.availableBytes >> 20) MiB of memory"
            let largest = await scheduler.largestNode(for: choices, excluding: []).map { ", and " + Self.describe($0) }
            failure.message += "; " + shortage + (largest ?? "")
            guard verdict != .fail else { return .failed(work.id, failure) }
            if verdict == .move { work.assignment.excluded.append(kill.node) }
            if wait != .timedOut { wait = await waitForNode(work, choices) }
            guard let target = await scheduler.largestNode(for: choices, excluding: work.assignment.excluded),
                target.bytes >= work.memory.requiredBytes, !Task.isCancelled
            else { return .failed(work.id, failure) }
            // An untrusted step runs beside others, so a kill at a low peak says nothing about its node.
            if !choices.contains(where: \.isUntrusted) { announcedBytes = target.bytes }
            let line = "\(shortage): running it again on a node with \(target.bytes >> 20) MiB"
            if verdict == .move { work.broadcaster.log(2, Array("peerbuild: \(line)\n".utf8)) }
            outcome = await run(work, among: choices, after: wait)
            if case .unplaceable = outcome { return .failed(work.id, failure) }
        }
        return outcome
    }

    /// Adds a successful run to the step's profile.
    func learn(from work: Work, seconds: Double, result: VertexResult) async {
        let (written, usage) = (work.writtenBytes(result), work.runs.usage)
        // Other operations take no slot, so only their coordinator needs their durations.
        await scheduler.learn(work.vertex.profileName, in: work.step.build.scope, isShared: written != nil) {
            $0.add(seconds: seconds, resultBytes: written ?? 0, usage: usage)
        }
    }

    /// Returns the largest node if it has less memory than the step requires.
    private func nodeTooSmall(for work: Work, _ choices: [PlacementConstraints]) async -> (name: String, bytes: Int64)?
    {
        guard work.memory.requiredBytes > 0,
            let largest = await scheduler.largestNode(for: choices, excluding: work.assignment.excluded)
        else { return nil }
        return largest.bytes < work.memory.requiredBytes ? largest : nil
    }

    private static func describe(_ largest: (name: String, bytes: Int64)) -> String {
        "the largest node that can run it, \(largest.name), has \(largest.bytes >> 20) MiB"
    }
}

internal import Logging
internal import Cluster
internal import Synchronization
internal import Tasks
internal import Telemetry

/// Keeps steps running whose home was lost: their build may come back by another node, and then joins them.
///
/// Only steps that have begun are kept, so their slots bound how many there are. What ends meanwhile leaves its record, as
/// always.
struct OrphanedRuns: Sendable {
    /// How long a step goes on for a build that may come back.
    static let graceTime = Duration.seconds(120)

    let jobs: TaskRegistry
    let logger: Logger
    var graceTime = Self.graceTime
    var list = OrphanList()

    /// Lets the run go on for a while; `vigil` is what `StepSubscribers` calls this wait.
    func keep(_ run: SharedRun, _ vigil: Int, step: String, of build: String = "") {
        logger.info(
            "the home node of a step is gone; the step goes on for a while, as its build may come back",
            metadata: ["step": "\(step)", "seconds": "\(graceTime.components.seconds)"])
        list.runs.withLock { $0.append((build, run, vigil)) }
        jobs.start(for: .current) { [graceTime, logger, list] in
            defer { list.runs.withLock { $0.removeAll { $0.run === run && $0.vigil == vigil } } }
            _ = try? await withTimeLimit(graceTime) { await run.waitUntilEnded() }
            guard run.giveUp(vigil), !Task.isCancelled else { return }
            logger.warning(
                "no build has come back for a step whose home is gone; it is stopped, and a later build runs it anew",
                metadata: ["step": "\(step)", "seconds": "\(graceTime.components.seconds)"])
        }
    }
}

/// The steps that `OrphanedRuns` keeps, by the build that began each.
package final class OrphanList: Sendable {
    fileprivate let runs = Mutex<[(build: String, run: SharedRun, vigil: Int)]>([])

    /// Stops the steps of a build unless another build has joined them; returns whether there were any.
    package func stop(of build: String) -> Bool {
        runs.withLock { $0.filter { $0.build == build } }.count { $0.run.giveUp($0.vigil) } > 0
    }
}

internal import Logging
internal import Peers
internal import Tasks
internal import Telemetry

/// Keeps steps running whose home was lost: their build may come back by another node, and then joins them.
///
/// Only steps that have begun are kept, so their slots bound how many there are. What ends meanwhile leaves its record, as
/// always.
struct OrphanedRuns: Sendable {
    /// How long a step goes on for a build that may come back.
    static let graceTime = Duration.seconds(120)

    let jobs: Jobs
    let logger: Logger
    var graceTime = Self.graceTime

    /// Lets the run go on for a while; `vigil` is what `StepAudience` calls this wait.
    func keep(_ run: SharedRun, _ vigil: Int, step: String) {
        logger.info(
            "the home node of a step is gone; the step goes on for a while, as its build may come back",
            metadata: ["step": "\(step)", "seconds": "\(graceTime.components.seconds)"])
        jobs.start(for: .current) { [graceTime, logger] in
            _ = try? await withTimeLimit(graceTime) { await run.waitUntilEnded() }
            guard run.giveUp(vigil), !Task.isCancelled else { return }
            logger.warning(
                "no build has come back for a step whose home is gone; it is stopped, and a later build runs it anew",
                metadata: ["step": "\(step)", "seconds": "\(graceTime.components.seconds)"])
        }
    }
}

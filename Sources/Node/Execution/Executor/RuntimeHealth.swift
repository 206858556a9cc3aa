package import Cluster
package import Logging
internal import Synchronization
internal import Tasks
package import Worker

/// Tracks whether this node can run steps, by probing with an empty container.
///
/// The probe runs when the node starts, periodically while it fails, and after each failure that the node may have
/// caused.
package final class RuntimeHealth: NodeComponent {
    /// The time between probes while the node cannot run steps.
    static let retryInterval = Duration.seconds(10)

    /// Runs an empty container and returns the missing capability; throws if it was cancelled.
    private let probe: @Sendable () async throws -> MissingCapability?
    private let onChange: @Sendable () -> Void
    private let logger: Logger
    private let known = Mutex<MissingCapability?>(nil)
    private let probes: SingleFlight<NoKey, Void>

    /// `onChange` is called when `missing` has changed.
    package init(
        jobs: TaskRegistry, logger: Logger, onChange: @escaping @Sendable () -> Void = {},
        probe: @escaping @Sendable () async throws -> MissingCapability?
    ) {
        self.onChange = onChange
        self.logger = logger
        self.probe = probe
        probes = SingleFlight(jobs: jobs)
    }

    /// The capability that the last probe found missing; nil if the node is healthy.
    package var missing: MissingCapability? { known.withLock { $0 } }

    /// Runs a probe, or waits for the one in progress, and returns the missing capability.
    package func check() async -> MissingCapability? {
        // A cancelled probe does not change the state.
        try? await probes.run { [self] in record(try await probe()) }
        return missing
    }

    private func record(_ found: MissingCapability?) {
        let before = known.withLock { exchange(&$0, with: found) }
        guard before?.fault != found?.fault else { return }
        onChange()
        if let found {
            logger.error("this node cannot run steps, so they are scheduled on other nodes: \(found)")
        } else {
            logger.notice("this node can run steps again")
        }
    }

    /// Probes now, and repeatedly while steps cannot run, until the task is cancelled.
    package func run() async {
        _ = await check()
        while (try? await Task.sleep(for: Self.retryInterval)) != nil {
            if missing != nil { _ = await check() }
        }
    }
}

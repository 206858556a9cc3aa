package import Cluster
internal import ClusterModel
package import Logging
internal import Synchronization
internal import Tasks
package import Worker

/// Tracks whether this node can run steps, and keeps it from running any before it has passed its self-test.
///
/// The self-test runs when the node starts, periodically while it fails, after each failure that the node may have
/// caused, and before the first step with a replaced runtime.
package final class RuntimeHealth: NodeComponent {
    /// The time between self-tests while the node cannot run steps.
    static let retryInterval = Duration.seconds(10)

    private struct State {
        var missing: MissingCapability?
        /// The `RuntimeProbe.environment` of the last self-test.
        var tested: String?
        /// The last environment that gave the right layer.
        ///
        /// It stays after a failure that is not the runtime's, such as a full disk, which steps notice themselves.
        var passed: String?
    }

    private let probe: RuntimeProbe
    private let onChange: @Sendable () -> Void
    private let logger: Logger
    private let state: Mutex<State>
    private let probes: SingleFlight<NoKey, Void>

    /// `onChange` is called when `missing` has changed.
    package init(probe: RuntimeProbe, jobs: TaskRegistry, logger: Logger, onChange: @escaping @Sendable () -> Void) {
        self.onChange = onChange
        self.logger = logger
        self.probe = probe
        state = Mutex(State(passed: probe.passedEnvironment))
        probes = SingleFlight(jobs: jobs)
    }

    /// The capability that the last self-test found missing; nil if the node is healthy.
    package var missing: MissingCapability? { state.withLock { $0.missing } }

    /// Runs the self-test, or waits for the one in progress, and returns the missing capability.
    package func check() async -> MissingCapability? {
        // A cancelled self-test does not change the state.
        try? await test()
        return missing
    }

    /// Returns once the node is known to give correct results with its current runtime.
    ///
    /// Work that needs no container also runs on a node that cannot start one, but not after a wrong layer, for which
    /// the file system may be at fault.
    ///
    /// - Throws: `MissingCapability` or `CancellationError`.
    package func requireSelfTest(forContainer: Bool) async throws {
        // A self-test in progress may have begun before the runtime was replaced or disk space was freed.
        for attempt in 0...2 {
            let environment = probe.environment
            let known = state.withLock(\.self)
            if known.passed == environment { return }
            if known.tested == environment, let missing = known.missing {
                if missing.isConclusive { throw missing }
                if !forContainer { return }
            }
            if attempt < 2 { try await test() }
        }
        throw missing ?? MissingCapability(fault: .runtime, reason: "the runtime was replaced during the self-test")
    }

    private func test() async throws {
        try await probes.run { [self] in
            let environment = probe.environment
            record(try await probe.run(), in: environment)
        }
    }

    private func record(_ found: MissingCapability?, in environment: String) {
        let before = state.withLock { state in
            state.tested = environment
            if found == nil { state.passed = environment }
            if found?.fault == .runtime { state.passed = nil }
            return exchange(&state.missing, with: found)
        }
        guard before?.fault != found?.fault else { return }
        onChange()
        if let found {
            logger.error("this node cannot run steps, so they are scheduled on other nodes: \(found)")
        } else {
            logger.notice("this node can run steps again")
        }
    }

    /// Runs the self-test now, and repeatedly while steps cannot run, until the task is cancelled.
    package func run() async {
        _ = await check()
        while (try? await Task.sleep(for: Self.retryInterval)) != nil {
            if missing != nil { _ = await check() }
        }
    }
}

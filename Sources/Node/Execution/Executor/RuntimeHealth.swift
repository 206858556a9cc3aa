internal import Interfaces
internal import Logging
internal import Synchronization
package import Worker

/// Whether this node can run steps: an empty container tells.
///
/// It is asked when the node starts, from time to time while it cannot, and after each failure that may be the node's.
package actor RuntimeHealth {
    /// Between two trials of a node that cannot run steps.
    static let retryInterval = Duration.seconds(10)

    /// Runs an empty container; gives what is missing, and throws when it was cancelled.
    private let probe: @Sendable () async throws -> MissingCapability?
    private let logger: Logger
    private let known = Mutex<MissingCapability?>(nil)
    /// Fulfilled when the running probe ends; nil while none is running.
    private var running: Promise<Void>?

    init(logger: Logger, probe: @escaping @Sendable () async throws -> MissingCapability?) {
        self.logger = logger
        self.probe = probe
    }

    /// What the last trial found missing; nil while nothing is.
    package nonisolated var missing: MissingCapability? { known.withLock { $0 } }

    /// Tries it, or waits for the trial that is under way; gives what is missing.
    package func check() async -> MissingCapability? {
        if let running {
            _ = try? await running.value
            return missing
        }
        running = Promise()
        // One that was cancelled says nothing.
        do { record(try await probe()) } catch { logger.debug("a runtime probe was cancelled") }
        running.take()?.fulfil(())
        return missing
    }

    private func record(_ found: MissingCapability?) {
        let before = known.withLock { exchange(&$0, with: found) }
        guard before?.fault != found?.fault else { return }
        if let found {
            logger.error("this node cannot run steps, so they are scheduled on other nodes: \(found)")
        } else {
            logger.notice("this node can run steps again")
        }
    }

    /// Tries it now, and again and again while steps cannot run, until the task is cancelled; `tried` hears of each.
    package func watch(_ onProbe: @Sendable () async -> Void) async {
        _ = await check()
        await onProbe()
        while (try? await Task.sleep(for: Self.retryInterval)) != nil {
            guard missing != nil else { continue }
            _ = await check()
            await onProbe()
        }
    }
}

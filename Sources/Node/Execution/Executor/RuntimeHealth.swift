internal import Interfaces
internal import Logging
internal import Synchronization
package import Worker

/// Whether this node can run steps: an empty container tells.
///
/// It is asked when the node starts, from time to time while it cannot, and after each failure that may be the node's.
package actor RuntimeHealth {
    /// Between two trials of a node that cannot run steps.
    static let retryPeriod = Duration.seconds(10)

    /// Runs an empty container; gives what is missing, and throws when it was cancelled.
    private let trial: @Sendable () async throws -> MissingCapability?
    private let logger: Logger
    private let known = Mutex<MissingCapability?>(nil)
    /// Fulfilled when the running probe ends; nil while none is running.
    private var running: Promise<Void>?

    init(logger: Logger, trial: @escaping @Sendable () async throws -> MissingCapability?) {
        self.logger = logger
        self.trial = trial
    }

    /// What the last trial found missing; nil while nothing is.
    package nonisolated var lack: MissingCapability? { known.withLock { $0 } }

    /// Tries it, or waits for the trial that is under way; gives what is missing.
    package func check() async -> MissingCapability? {
        if let running {
            _ = try? await running.value
            return lack
        }
        running = Promise()
        // One that was cancelled says nothing.
        do { note(try await trial()) } catch { logger.debug("a trial was cancelled") }
        running.take()?.fulfil(())
        return lack
    }

    private func note(_ found: MissingCapability?) {
        let before = known.withLock { exchange(&$0, with: found) }
        guard before?.fault != found?.fault else { return }
        if let found {
            logger.error("this node cannot run steps, and builds go elsewhere: \(found)")
        } else {
            logger.notice("this node can run steps again")
        }
    }

    /// Tries it now, and again and again while steps cannot run, until the task is cancelled; `tried` hears of each.
    package func watch(_ tried: @Sendable () async -> Void) async {
        _ = await check()
        await tried()
        while (try? await Task.sleep(for: Self.retryPeriod)) != nil {
            guard lack != nil else { continue }
            _ = await check()
            await tried()
        }
    }
}

internal import Synchronization

/// Whether a build is shown in `status`, the history, the dashboard and the log.
///
/// Clients mark their probes as internal, and expect no trace of them. The mark is only a claim: such a build is listed
/// as soon as it does more than a probe, and stays listed.
package final class BuildListing: Sendable {
    private enum State {
        case unlisted(observers: [@Sendable () -> Void])
        case listed
        /// It has ended as a probe.
        case closed
    }

    private let state: Mutex<State>

    package init(isListed: Bool) { state = Mutex(isListed ? .listed : .unlisted(observers: [])) }

    package var isListed: Bool { state.withLock { if case .listed = $0 { true } else { false } } }

    /// Lists the build, and returns when all observers have been called.
    package func list() {
        state.withLock { state in
            guard case .unlisted(let observers) = state else { return }
            state = .listed
            // Under the lock, so that the build cannot end before its record has begun.
            for observer in observers { observer() }
        }
    }

    /// Calls `observer` once the build is listed, which may be now; it must not use this object.
    package func whenListed(_ observer: @escaping @Sendable () -> Void) {
        state.withLock { state in
            switch state {
            case .unlisted(let observers): state = .unlisted(observers: observers + [observer])
            case .listed: observer()
            case .closed: break
            }
        }
    }

    /// Makes the current state final, because the build has ended.
    package func close() { state.withLock { if case .unlisted = $0 { $0 = .closed } } }
}

/// Decides what an attached client sees next, from the build's history entry.
///
/// When a coordinator is lost, the build has no entry, or an interrupted one, until its client fails over. Each
/// coordinator's entry has its own creation time, and the history returns the latest. If two coordinators run the
/// build, that is the one with the client.
package struct AttachState: Sendable {
    /// The time for a build to reappear at another coordinator; longer than the client's timeout for an unresponsive
    /// node.
    package static let failoverTimeout = Duration.seconds(45)
    /// The time to wait for an unknown build, which its client may be about to start.
    package static let unknownBuildTimeout = Duration.seconds(3)

    /// The build's latest history entry.
    ///
    /// The creation time identifies the coordinator.
    package enum BuildStatus: Hashable, Sendable {
        case nothing
        case running(created: Int64)
        case ended(created: Int64)
        /// Ended `ago` by a node that stopped or migrated it.
        case interrupted(created: Int64, ago: Duration)
    }

    package enum Step: Hashable, Sendable {
        /// Stream that coordinator's log, then call `followed`.
        case follow(created: Int64)
        /// Poll again.
        case wait
        /// Tell the user that the coordinator is lost, then poll again.
        case announceLoss
        /// Send the record's result, preceded by its log if `showsLog`.
        case end(showsLog: Bool)
        case unknown
        /// The build ran and has not reappeared.
        case lost
    }

    /// The creation time of the latest coordinator's entry.
    private var latest: Int64?
    /// The creation time of the entry whose log was streamed completely.
    private var shown: Int64?
    private var wasRunning: Bool
    private var waitingSince: Duration?

    /// `wasRunning` is true if the client has seen the build run through another node.
    package init(wasRunning: Bool) { self.wasRunning = wasRunning }

    /// Returns the next step; `now` is monotonic time with any origin.
    package mutating func next(_ status: BuildStatus, now: Duration) -> Step {
        switch status {
        case .running(let created) where isCurrent(created) && created != shown:
            latest = created
            wasRunning = true
            waitingSince = nil
            return .follow(created: created)
        case .ended(let created) where isCurrent(created):
            return .end(showsLog: created != shown)
        case .interrupted(let created, let ago) where isCurrent(created):
            wasRunning = true
            let step = ago < Self.failoverTimeout ? wait(now) : .lost
            return step == .lost ? .end(showsLog: created != shown) : step
        default:
            return wait(now)
        }
    }

    /// Records that the followed log was streamed completely.
    package mutating func followed() { shown = latest }

    /// An earlier coordinator is ignored once a later one was seen, even if the later one is gone.
    private func isCurrent(_ created: Int64) -> Bool { created >= latest ?? .min }

    private mutating func wait(_ now: Duration) -> Step {
        guard let since = waitingSince else {
            waitingSince = now
            return wasRunning ? .announceLoss : .wait
        }
        guard now - since >= (wasRunning ? Self.failoverTimeout : Self.unknownBuildTimeout) else { return .wait }
        return wasRunning ? .lost : .unknown
    }
}

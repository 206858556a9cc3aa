/// Decides what a client that has attached to a build sees next, from what the history says of that build.
///
/// A build that loses its home has no entry for a while, or one that a stopping node has ended, until its client has made the
/// request again at another node. Each home's entry has its own time of creation, and the history gives the latest one: of two
/// homes that both lead the build, that is the one with the client.
package struct AttachState: Sendable {
    /// How long a build that has lost its home may take to show at another one: more than a client waits for a silent node.
    package static let failoverTimeout = Duration.seconds(45)
    /// How long a build that nobody knows is looked for; its client may be about to begin it.
    package static let unknownBuildTimeout = Duration.seconds(3)

    /// The history's latest word on the build; times of creation name its homes.
    package enum BuildStatus: Hashable, Sendable {
        case nothing
        case running(created: Int64)
        case ended(created: Int64)
        /// Ended by a node that stopped, that long ago.
        case interrupted(created: Int64, ago: Duration)

        /// Whether steps of the build may run though no live node leads it.
        var isOrphaned: Bool {
            switch self {
            case .nothing, .interrupted: true
            case .running, .ended: false
            }
        }
    }

    package enum Step: Hashable, Sendable {
        /// Show the log of that home as it comes, then call `followed`.
        case follow(created: Int64)
        /// Look again soon.
        case wait
        /// The same, after a word to the user that the build has lost its home.
        case announceLoss
        /// Give the record's result, after its log if that has not been shown.
        case end(showsLog: Bool)
        case unknown
        /// It ran, and has not come back.
        case lost
    }

    /// The time of creation at the latest home that was seen.
    private var latest: Int64?
    /// The same for the home whose log was shown to its end.
    private var shown: Int64?
    private var wasRunning: Bool
    private var waitingSince: Duration?

    /// `wasRunning`: the client has seen the build run, by another node.
    package init(wasRunning: Bool) { self.wasRunning = wasRunning }

    /// The next step; `now` is the time since any fixed moment.
    package mutating func next(_ status: BuildStatus, now: Duration) -> Step {
        switch status {
        case .running(let created) where isCurrent(created) && created != shown:
            (latest, wasRunning, waitingSince) = (created, true, nil)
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

    /// The log of the home that was followed has been shown to its end.
    package mutating func followed() { shown = latest }

    /// An earlier home has no say once a later one was seen, even when the later one is gone.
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

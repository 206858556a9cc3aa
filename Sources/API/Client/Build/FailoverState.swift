internal import Protos
internal import Synchronization

/// What the client carries from one coordinator of a build to the next: the time so far, and the nodes that crashed.
final class FailoverState: Sendable {
    /// Names the statuses that report attempts of steps; they are not displayed.
    static let attemptStatusName = "peerbuild.attempt"
    /// Keeps the request's headers small.
    private static let crashesMax = 32

    private let start = ContinuousClock.now
    /// The attempts that count as crashes if the coordinator is lost now, the newest last.
    private let crashes = Mutex<[String]>([])

    /// The words for the next coordinator.
    var traits: [String] {
        ["elapsed-seconds=\(start.duration(to: .now).components.seconds)"]
            + crashes.withLock { $0.suffix(Self.crashesMax).map { "crash=" + $0 } }
    }

    /// Takes the attempts from a message of the status stream.
    func record(_ response: Moby_Buildkit_V1_StatusResponse) {
        for status in response.statuses where status.name == Self.attemptStatusName {
            crashes.withLock { crashes in
                crashes.removeAll { $0 == status.id }
                if status.current != 0 { crashes.append(status.id) }
            }
        }
    }
}

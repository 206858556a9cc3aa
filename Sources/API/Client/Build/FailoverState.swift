internal import Interfaces
internal import Protos
internal import Synchronization

/// The state that the client passes from one coordinator to the next: the elapsed time, and the nodes that crashed.
final class FailoverState: Sendable {
    /// Keeps the request's headers small.
    private static let crashesMax = 32

    let contexts: SentContexts = SentContexts()
    private let start = ContinuousClock.now
    /// The attempts that count as crashes if the coordinator is lost now, the newest last.
    private let crashes = Mutex<[String]>([])

    private let hasBegun = Atomic(false)

    /// Returns the values of `ClientTraits.header` for a `Solve`; each later call counts as a failover.
    func traitsOfNextAttempt(hasOtherNodes: Bool) -> [String] {
        let traits = ["keeps-reference"] + (hasOtherNodes ? ["has-other-nodes"] : [])
        guard hasBegun.exchange(true, ordering: .relaxed) else { return traits }
        return traits + ["has-moved", "elapsed-milliseconds=\(Int(start.duration(to: .now) / .milliseconds(1)))"]
            + crashes.withLock { $0.suffix(Self.crashesMax).map { "crash=" + $0 } }
    }

    /// Records the attempts in a message of the status stream.
    func record(_ response: Moby_Buildkit_V1_StatusResponse) {
        for status in response.statuses where status.name == StepAttempt.statusName {
            crashes.withLock { crashes in
                crashes.removeAll { $0 == status.id }
                if status.current != 0 { crashes.append(status.id) }
            }
        }
    }
}

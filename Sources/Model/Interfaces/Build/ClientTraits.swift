/// The failover state that `peerbuild build` and `peerbuild connect` send with `Solve`.
///
/// Other clients send none.
package struct ClientTraits: Sendable, Hashable {
    /// The request header, which has one value per trait.
    package static let header = "peerbuild-client"
    /// The header that tells the calls of an attempt from those of an earlier one with the same reference and session.
    package static let attemptHeader = "peerbuild-attempt"
    /// The service of a session whose method `Pin` implements `StepSession.pin`.
    ///
    /// The request is a `StringValue` with the hash of a name, a space and the value; the response has the pinned value.
    package static let pinService = "peerbuild.v1.SourcePins"

    /// Whether the client keeps the build's reference when it fails over.
    package var keepsReference = false
    /// Whether the client knows another node to fail over to.
    package var hasOtherNodes = false
    /// Whether the build had another coordinator before.
    package var hasFailedOver = false
    /// Whether the user learns the result only from the history record.
    package var isDetached = false
    /// Whether the client is on another machine; the node sets this, not the header.
    package var isRemote = false
    /// Names builds that run at the same time, as the targets of a bake do, and so may share the run of a `--no-cache` step.
    package var group: String?
    /// The value of `attemptHeader`.
    package var attempt: String?
    /// The time that the build has run at earlier coordinators.
    package var elapsed = Duration.zero
    /// Attempts of the build's steps whose nodes crashed, as earlier coordinators reported them.
    package var crashes: [StepAttempt] = []

    /// Parses the header's values and ignores unknown ones.
    package init(headerValues: [String] = []) {
        keepsReference = headerValues.contains("keeps-reference")
        hasOtherNodes = headerValues.contains("has-other-nodes")
        hasFailedOver = headerValues.contains("has-moved")
        isDetached = headerValues.contains("detached")
        func values(_ prefix: String) -> [Substring] {
            headerValues.filter { $0.hasPrefix(prefix) }.map { $0.dropFirst(prefix.count) }
        }
        elapsed = .milliseconds(values("elapsed-milliseconds=").first.flatMap { UInt32($0) } ?? 0)
        group = values("group=").first.map(String.init)
        crashes = values("crash=").compactMap { StepAttempt(text: $0) }
    }
}

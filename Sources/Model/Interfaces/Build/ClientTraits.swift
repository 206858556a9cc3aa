/// What `peerbuild build` tells a node about itself; other clients have none of these traits.
package struct ClientTraits: Sendable, Hashable {
    /// The header of `Solve` that has one word for each trait.
    package static let header = "peerbuild-client"

    /// It keeps the build's reference when it takes the build to another home.
    package var keepsReference = false
    /// It knows another node, at which it goes on if this one dies.
    package var hasOtherNodes = false
    /// The build has had another home.
    package var hasFailedOver = false
    /// Its user learns the result only from the build's record.
    package var isDetached = false
    /// How long the build has run at earlier coordinators.
    package var elapsed = Duration.zero
    /// Attempts of the build's steps whose nodes crashed, as earlier coordinators reported them.
    package var crashes: [StepAttempt] = []

    /// Reads the words of the header; unknown ones are of newer clients.
    package init(words: [String] = []) {
        keepsReference = words.contains("keeps-reference")
        hasOtherNodes = words.contains("has-other-nodes")
        hasFailedOver = words.contains("has-moved")
        isDetached = words.contains("detached")
        func values(_ prefix: String) -> [Substring] {
            words.filter { $0.hasPrefix(prefix) }.map { $0.dropFirst(prefix.count) }
        }
        elapsed = .seconds(values("elapsed-seconds=").first.flatMap { UInt32($0) } ?? 0)
        crashes = values("crash=").compactMap { StepAttempt(text: $0) }
    }
}

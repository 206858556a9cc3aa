package import ClusterModel

/// Decides how much memory a step asks for, and whether it runs again after an OOM kill.
///
/// See docs/dev/decisions/020-placement-by-resources.md.
package struct MemoryNeed: Hashable, Sendable {
    /// What follows an OOM kill.
    package enum Verdict: Hashable, Sendable {
        /// The step runs once more if a node has `requiredBytes`.
        case move
        /// The step only got the outcome of an earlier run again, from a claim that had not ended yet.
        case repeatMove
        case fail
    }

    /// The most times that an earlier kill is reported again before the step fails.
    private static let repeatsMax = 3

    /// What the step's node reserves for it; 0 if unknown.
    package private(set) var expectedBytes: Int64 = 0
    /// The memory of the nodes that it goes to; if no node has that much, it goes to the largest ones.
    package private(set) var preferredBytes: Int64 = 0
    /// The memory that it is known to need, for which it waits up to the placement timeout; 0 if there is only a guess.
    package private(set) var requiredBytes: Int64 = 0
    /// The nodes that have killed it.
    private var nodes: [PeerID] = []
    private let limitBytes: Int64
    private var repeats = 0

    /// `limitBytes` is the build's `--memory`, which stands in for a measurement in the choice of a node.
    ///
    /// It is not reserved, because it applies to all steps of the build, and most of them need far less.
    package init(_ profile: StepProfile? = nil, limitBytes: Int64? = nil) {
        self.limitBytes = StepUsage.clamped(bytes: limitBytes ?? .max)
        expectedBytes = min(profile?.memoryBytes ?? 0, self.limitBytes)
        let isMeasured = expectedBytes > 0 && profile?.isMemoryGuessed == false
        // An eighth more, because the peak varies between runs.
        let padded = min(expectedBytes + expectedBytes / 8, self.limitBytes)
        preferredBytes = isMeasured || limitBytes == nil ? padded : self.limitBytes
        // If some runs needed far less, this may be the same command in a smaller project.
        let lowest = profile?.memoryBytesMin ?? 0
        requiredBytes = !isMeasured ? 0 : (1..<max(1, expectedBytes / 2)).contains(lowest) ? lowest : expectedBytes
    }

    /// Records that a node has given up on the step.
    ///
    /// The step moves only once, so it then prefers the largest nodes. It moves a second time only if that node has
    /// given it less than half of the `announcedBytes` for which it was chosen.
    package mutating func killed(_ kill: OOMKill, announcedBytes: Int64 = 0) -> Verdict {
        guard !nodes.contains(kill.node) else {
            repeats += 1
            return repeats <= Self.repeatsMax ? .repeatMove : .fail
        }
        guard nodes.count < (kill.availableBytes < announcedBytes / 2 ? 2 : 1) else { return .fail }
        expectedBytes = min(max(expectedBytes, 2 * kill.availableBytes), limitBytes)
        preferredBytes = StepUsage.bytesMax
        // Machines of one type differ a little.
        requiredBytes = max(nodes.isEmpty ? 0 : requiredBytes, kill.availableBytes + kill.availableBytes / 16 + 1)
        nodes.append(kill.node)
        return .move
    }
}

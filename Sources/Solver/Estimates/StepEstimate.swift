/// A coordinator's estimates for a step and its build, by which nodes order their queues.
///
/// All times are seconds from 0 to `secondsMax`. The values come from earlier runs (`StepProfiles`).
package struct StepEstimate: Hashable, Sendable {
    /// One week.
    ///
    /// Longer times change no decision, and sums stay finite whatever a peer sends.
    package static let secondsMax = 604_800.0
    /// The time that an unknown step adds to a critical path.
    ///
    /// It may be long, and then it must start early.
    static let unknownStepSeconds = 50.0
    /// A build with at most this much work is small; each unknown step counts as `defaultSeconds`.
    package static let smallSecondsMax = 10.0
    /// The run time assumed for a step that has never run.
    package static let defaultSeconds = 2.0

    /// The run time of the step.
    package let seconds: Double
    /// The critical path from the start of the step to the end of its build.
    package let chainSeconds: Double
    /// The total known run time of the build's steps that ran or still have to run.
    package let buildSeconds: Double
    package let isSmall: Bool
    /// The run time of the step and the rest of its segment; nil unless all of them have run before.
    package var segmentSeconds: Double?
    /// The size of the segment's result, which may have to return to the coordinator; 0 if unknown, and on other nodes.
    package var resultBytes: Int64 = 0
    /// The step's peak memory; 0 if unknown.
    package var memoryBytes: Int64 = 0
    /// The CPUs that it keeps busy on average; nil if unknown.
    package var cpus: Double?

    /// Creates an estimate.
    ///
    /// Values out of range are clamped, and NaN becomes 0.
    package init(
        seconds: Double, chainSeconds: Double, buildSeconds: Double = 0,
        isSmall: Bool = false
    ) {
        self.seconds = Self.clamped(seconds)
        self.chainSeconds = Self.clamped(chainSeconds)
        self.buildSeconds = Self.clamped(buildSeconds)
        self.isSmall = isSmall
    }

    /// Clamps a time to the range from 0 to `secondsMax`.
    package static func clamped(_ seconds: Double) -> Double { seconds > 0 ? min(seconds, secondsMax) : 0 }

    /// A waiting step with a higher urgency usually starts first.
    package var urgency: Double { isSmall ? .infinity : chainSeconds }
}

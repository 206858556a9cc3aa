/// The times that a home expects of a step and its build, by which nodes order their queues.
///
/// All are seconds from 0 to `secondsMax`. They come from steps of the same coarse name (`RunTimeEstimates`).
package struct DurationEstimate: Hashable, Sendable {
    /// A week: longer times change no decision, and sums stay finite whatever a peer says.
    package static let secondsMax = 604_800.0
    /// A step that the home has not seen counts so long in a chain: it may be long, and then it has to begin early.
    static let unseenSeconds = 50.0
    /// A build is small up to this much work, with `DurationEstimate.defaultSeconds` for each step that is new.
    package static let smallSecondsMax = 10.0
    /// The run time assumed for a step that has never run.
    package static let defaultSeconds = 2.0

    /// The step itself.
    package let seconds: Double
    /// The longest chain of steps from its start to the end of its build.
    package let chainSeconds: Double
    /// The steps of its build that ran or have to run, as far as their times are known.
    package let buildSeconds: Double
    package let isSmall: Bool

    /// Takes times that are out of range as the nearest ones in it, and those that are no number as 0.
    package init(
        seconds: Double, chainSeconds: Double, buildSeconds: Double = 0,
        isSmall: Bool = false
    ) {
        self.seconds = Self.clamped(seconds)
        self.chainSeconds = Self.clamped(chainSeconds)
        self.buildSeconds = Self.clamped(buildSeconds)
        self.isSmall = isSmall
    }

    /// The nearest time from 0 to `secondsMax`.
    package static func clamped(_ seconds: Double) -> Double { seconds > 0 ? min(seconds, secondsMax) : 0 }

    /// Of two waiting steps the one with more starts first, as a rule.
    package var urgency: Double { isSmall ? .infinity : chainSeconds }
}

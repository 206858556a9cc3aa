package import CacheMap

/// The results of one build's steps that only its home has, and when they are worth a copy at another node.
///
/// The death of a home costs the step that runs there, and these. So they are copied when the home has another step to run,
/// if that takes a small part of the time that they took.
package struct CheckpointPolicy: Sendable {
    /// Results that have to be copied together.
    package struct Batch: Hashable, Sendable {
        /// The oldest first.
        package var keys: [CacheKey] = []
        /// The time that their steps took.
        package var seconds = 0.0

        /// Bytes that the copy of one result is worth: a tenth of the time on a link of 1 Gbit/s.
        package var bytesMax: Int64 { Int64(min(seconds, 1e6) * 10e6) }
        /// How long the home's next step waits for the copy, which goes on beside it afterwards.
        package var patience: Duration { .seconds(min(seconds / 5, 0.5)) }
    }

    /// Less work is done again sooner than anybody notices.
    private static let secondsMin = 1.0
    /// Beyond it the oldest results are left out; later ones mostly stand on them.
    private static let keysMax = 64

    private var lone = Batch()
    private var steps = 0

    /// Begins without results.
    package init() {}

    /// A step is placed at the home; returns the results to copy before it begins.
    package mutating func placed() -> Batch? {
        steps += 1
        return take()
    }

    /// That step is over, with a result of its own or without; returns the results to copy now.
    package mutating func ended(making result: (key: CacheKey, seconds: Double)?) -> Batch? {
        steps -= 1
        guard let result else { return nil }
        lone.keys = (lone.keys + [result.key]).suffix(Self.keysMax)
        lone.seconds += result.seconds
        return steps > 0 ? take() : nil
    }

    /// No node took these results: they count for the next batch, which may be worth their size.
    package mutating func refused(_ batch: Batch) {
        lone.keys = (batch.keys + lone.keys).suffix(Self.keysMax)
        lone.seconds += batch.seconds
    }

    private mutating func take() -> Batch? {
        guard lone.seconds >= Self.secondsMin else { return nil }
        defer { lone = Batch() }
        return lone
    }
}

package import CacheMap

/// Decides when a coordinator replicates the results of a build that only it has.
///
/// If the coordinator dies, these results are lost along with its running step. They are replicated when the
/// coordinator has another step to run, provided that this takes a small fraction of their run time.
package struct CheckpointPolicy: Sendable {
    /// Results that are replicated together.
    package struct Batch: Hashable, Sendable {
        /// The oldest first.
        package var keys: [CacheKey] = []
        /// The total run time of their steps.
        package var seconds = 0.0

        /// The size up to which a result is worth replicating: a tenth of the run time at 1 Gbit/s.
        package var bytesMax: Int64 { Int64(min(seconds, 1e6) * 10e6) }
        /// The time that the coordinator's next step waits for the replication, which then continues in the background.
        package var timeout: Duration { .seconds(min(seconds / 5, 0.5)) }
    }

    /// Less work than this is cheap enough to repeat.
    private static let secondsMin = 1.0
    /// Beyond this the oldest results are omitted; later ones usually contain their layers.
    private static let keysMax = 64

    private var pending = Batch()
    private var steps = 0
    /// The part of the pending run time that has been offered in vain.
    private var refusedSeconds: Double = 0

    package init() {}

    /// Records that a step was placed on the coordinator; returns the results to replicate before it starts.
    package mutating func placed() -> Batch? {
        steps += 1
        return take()
    }

    /// Records the end of that step, with its result if it ran; returns the results to replicate now.
    package mutating func ended(making result: (key: CacheKey, seconds: Double)?) -> Batch? {
        steps -= 1
        guard let result else { return nil }
        pending.keys = (pending.keys + [result.key]).suffix(Self.keysMax)
        pending.seconds += result.seconds
        return steps > 0 ? take() : nil
    }

    /// Adds results that no node accepted to the next batch, which may justify their size.
    package mutating func refused(_ batch: Batch) {
        pending.keys = (batch.keys + pending.keys).suffix(Self.keysMax)
        pending.seconds += batch.seconds
        refusedSeconds += batch.seconds
    }

    private mutating func take() -> Batch? {
        guard pending.seconds - refusedSeconds >= Self.secondsMin else { return nil }
        refusedSeconds = 0
        return exchange(&pending, with: Batch())
    }
}

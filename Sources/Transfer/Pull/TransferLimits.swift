/// The timeouts and the minimum rate of a transfer.
///
/// Tests use shorter times.
package struct TransferLimits: Sendable, Hashable {
    /// The longest time that a holder may send nothing while a response is outstanding.
    ///
    /// It exceeds the delays of a busy machine or a lost packet, and costs only one holder's share of the pull. A busy
    /// holder sends `waiting` several times within it.
    package var idleTimeout: Duration = .seconds(5)
    /// The interval over which `rateMin` is enforced, unless a response completes in it.
    package var rateInterval: Duration = .seconds(15)
    /// The minimum rate on the wire in bytes per second; 0 disables it.
    ///
    /// It amounts to less than one full message per interval. It therefore only drops holders that trickle data, and
    /// adds nothing to `idleTimeout` for the others.
    package var rateMin = 16 << 10
    /// The longest time that a puller may neither send a request nor read data.
    ///
    /// After the manifest, a puller first searches its local layers for reusable chunks, while other pullers wait for
    /// its slot.
    package var servingIdleTimeout: Duration = .seconds(60)

    package init() {}

    /// The limits that a holder applies to a puller: only the idle timeout, without a minimum rate.
    package var whileServing: TransferLimits {
        var limits = self
        limits.idleTimeout = servingIdleTimeout
        limits.rateMin = 0
        return limits
    }
}

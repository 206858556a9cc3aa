/// Decides which traces are recorded; nodes with the same sampler agree on each trace.
package struct Sampler: Sendable, Hashable {
    /// The fraction of traces to record, from 0 to 1.
    package var share: Double
    /// Whether the caller's sampling decision takes precedence.
    package var followsParent: Bool

    /// By default, samples every trace unless the caller does not record it.
    package init(share: Double = 1, followsParent: Bool = true) {
        self.share = share
        self.followsParent = followsParent
    }

    /// Returns whether to record a trace; `parent` is the caller's decision, if there is a caller.
    package func samples(_ trace: [UInt8], parent: Bool?) -> Bool {
        if followsParent, let parent { return parent }
        // The last 8 bytes of a trace ID are random in all implementations.
        let number = trace.suffix(8).reduce(UInt64(0)) { $0 << 8 | UInt64($1) }
        return Double(number >> 11) < share * Double(1 << 53)
    }
}

/// Decides which traces are recorded; nodes with the same sampler agree on each trace.
package struct Sampler: Sendable, Hashable {
    /// The share of traces, from 0 to 1.
    package var share: Double
    /// Whether a caller's decision counts instead.
    package var followsParent: Bool

    /// By default: all traces but those that a caller does not record.
    package init(share: Double = 1, followsParent: Bool = true) {
        self.share = share
        self.followsParent = followsParent
    }

    /// `parent` is the caller's decision, if there is a caller.
    package func samples(_ trace: [UInt8], parent: Bool?) -> Bool {
        if followsParent, let parent { return parent }
        // The last 8 bytes are random in every maker's ids.
        let number = trace.suffix(8).reduce(UInt64(0)) { $0 << 8 | UInt64($1) }
        return Double(number >> 11) < share * Double(1 << 53)
    }
}

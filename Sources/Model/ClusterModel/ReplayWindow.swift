/// Tracks which of a sender's newest counters were seen (as in RFC 6479).
package struct ReplayWindow: Sendable {
    /// The number of counters that may arrive out of order; a multiple of 64.
    private let width: UInt64
    /// Empty until the first counter, so that a silent sender costs no allocation.
    private var bits: [UInt64] = []
    private var newest: UInt64 = 0

    package init(width: UInt64) { self.width = width }

    /// Records `counter` and returns whether it was new.
    ///
    /// Counters older than the window count as seen.
    package mutating func admit(_ counter: UInt64) -> Bool {
        // One word more than the width needs, because the newest word is rarely full.
        let words = width / 64 + 1
        let word = counter / 64
        if bits.isEmpty { bits = [UInt64](repeating: 0, count: Int(words)) }
        if counter > newest {
            for offset in 0..<min(word - newest / 64, words) { bits[Int((word - offset) % words)] = 0 }
            newest = counter
        }
        let index = Int(word % words)
        let bit = UInt64(1) << (counter % 64)
        guard newest - counter < width, bits[index] & bit == 0 else { return false }
        bits[index] |= bit
        return true
    }
}

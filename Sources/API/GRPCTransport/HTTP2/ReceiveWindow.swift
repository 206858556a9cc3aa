/// Sizes a connection's flow-control window by the bandwidth-delay product of its link.
///
/// The bytes that arrive between a PING and its acknowledgement are those of one round trip.
struct ReceiveWindow {
    /// The limit of Go's gRPC; it fills 3 Gbit/s at a round trip of 20 ms.
    static let bytesMax: Int = 16 << 20
    /// libnghttp2 reopens a window only when half of it is used, so twice the product is needed just to keep the rate.
    private static let growthFactor: Int = 4

    var bytes: Int
    /// The bytes since the PING; nil if none is outstanding.
    private var sample: Int?
    /// The bytes before the next PING, so that calls without bulk data cause none.
    private var pause: Int

    init(bytes: Int) {
        self.bytes = bytes
        pause = bytes / 2
    }

    /// Counts received data; returns whether to send a PING.
    mutating func received(_ count: Int) -> Bool {
        if let counted = sample {
            sample = counted + count
            return false
        }
        pause -= count
        guard pause < 0, bytes < Self.bytesMax else { return false }
        sample = count
        return true
    }

    /// Ends a sample; returns the size that the link needs, if that is considerably more than `bytes`.
    mutating func acknowledged() -> Int? {
        guard let counted = sample.take() else { return nil }
        let wanted: Int = min(Self.bytesMax, Self.growthFactor * counted)
        let grows: Bool = wanted == Self.bytesMax || wanted > bytes + bytes / 4
        // A sender that waits for the window sends in bursts, and the pause must not end at the same point of each.
        pause = grows ? 0 : bytes / 5 * 3
        return grows ? wanted : nil
    }
}

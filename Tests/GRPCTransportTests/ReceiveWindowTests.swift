import Testing

@testable import GRPCTransport

@Suite struct ReceiveWindowTests {
    /// Returns the window after a sender has used half of it, up to `product` bytes, in each round trip.
    private func window(afterRoundTrips count: Int, product: Int) -> Int {
        var window = ReceiveWindow(bytes: 1 << 20)
        var isPinged = false
        for _ in 0..<count {
            if isPinged, let bytes = window.acknowledged() { window.bytes = bytes }
            isPinged = false
            for _ in 0..<min(product, window.bytes / 2) >> 14 where window.received(1 << 14) { isPinged = true }
        }
        return window.bytes
    }

    @Test func `the window follows the link, up to its limit`() {
        #expect(window(afterRoundTrips: 1_000, product: 64 << 10) == 1 << 20)
        #expect((4 << 20...8 << 20).contains(window(afterRoundTrips: 12, product: 2 << 20)))
        #expect(window(afterRoundTrips: 12, product: 1 << 30) == ReceiveWindow.bytesMax)
    }

    @Test func `small calls cause no PING`() {
        var window = ReceiveWindow(bytes: 1 << 20)
        let pings = (0..<100).map { _ in window.received(1_000) }
        #expect(!pings.contains(true) && window.acknowledged() == nil)
    }
}

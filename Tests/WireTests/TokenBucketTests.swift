import Testing

@testable import Wire

@Suite struct TokenBucketTests {
    @Test func `the token bucket holds 50 ms or one quantum, repays debt and keeps fractions`() {
        let start = ContinuousClock.now
        var slow = TokenBucket(rate: 1_000, now: start)
        #expect(slow.allowance(at: start + .seconds(9)) == 65_536)
        #expect(slow.pause == .zero)
        slow.spend(65_536)
        #expect(slow.allowance(at: start + .seconds(9)) == 0)
        for step in 1...4 { _ = slow.allowance(at: start + .seconds(9) + .microseconds(400 * step)) }
        #expect(slow.allowance(at: start + .seconds(9) + .microseconds(2_300)) == 2)
        #expect(slow.pause > .seconds(65.53) && slow.pause < .seconds(65.54))
        var fast = TokenBucket(rate: 10_000_000, now: start)
        #expect(fast.allowance(at: start) == 500_000)
        #expect(fast.allowance(at: start + .seconds(60)) == 500_000)
        fast.spend(800_000)
        #expect(fast.allowance(at: start + .seconds(60)) == -300_000)
        #expect(fast.pause > .milliseconds(36.5) && fast.pause < .milliseconds(36.6))
        #expect(fast.allowance(at: start + .seconds(60) + .milliseconds(40)) == 100_000)
        #expect(fast.allowance(at: start + .seconds(61)) == 500_000)
    }
}

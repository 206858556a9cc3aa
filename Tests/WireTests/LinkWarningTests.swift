import ClusterModel
import Testing

@testable import Wire

extension PeerLinks {
    /// Sends an oversized message, as a hostile holder of the key could.
    fileprivate func sendTooLong() {
        let message = [UInt8](repeating: 0, count: PeerStreamLimits.messageBytesMax + 1)
        for entry in streams.values where entry.link.failure == nil {
            _ = entry.link.machine.streams.send(message, on: entry.id)
            entry.link.pump(in: self)
        }
    }

    /// Resets the rate limit as if only `count` warnings of this cause had occurred, `ago` in the past.
    fileprivate func haveWarned(of cause: Warning, count: Int, ago: Duration) {
        telemetry.warnings = RateLimitedLog()
        for _ in 0..<count { _ = telemetry.warnings.due(cause, at: now - ago) }
    }
}

@Suite struct `Log lines about links` {
    @Test func `repeated protocol violations are logged once a minute, with the suppressed count`()
        async throws
    {
        try await withPair { left, right in
            func violate() async throws {
                let before = await right.links.counters().linksViolated
                let stream = try await left.links.open("echo", to: right.address, expecting: nil)
                try await stream.send([1])
                #expect(try await stream.receive() == [1])
                await left.links.sendTooLong()
                await eventually("counted") { await right.links.counters().linksViolated == before + 1 }
                await #expect(throws: WireError.self) { _ = try await stream.receive() }
            }
            for _ in 0..<3 { try await violate() }
            #expect(right.log.count(containing: "warning peer link closed: the peer broke the protocol") == 1)
            #expect(right.log.count(containing: "since the last such line") == 0)
            await right.links.haveWarned(of: .violatedLinks, count: 3, ago: RateLimitedLog<Warning>.interval)
            try await violate()
            #expect(right.log.count(containing: "peer link closed") == 2)
            #expect(right.log.count(containing: "; 2 more since the last such line") == 1)
        }
    }

    @Test func `corrupt records and protocol violations have separate log rate limits`() async throws {
        try await withPair { left, right in
            await right.links.haveWarned(of: .damagedLinks, count: 1, ago: .zero)
            let stream = try await left.links.open("echo", to: right.address, expecting: nil)
            try await stream.send([1])
            #expect(try await stream.receive() == [1])
            await left.links.sendTooLong()
            await eventually("counted") { await right.links.counters().linksViolated == 1 }
            #expect(right.log.count(containing: "peer link closed") == 1)
            await #expect(throws: WireError.self) { _ = try await stream.receive() }
        }
    }
}

import ClusterModel
import Testing

@testable import Wire

@Suite struct `The streams of a link` {
    /// The stream IDs of a record's data frames, in order.
    private static func order(_ text: [UInt8]) throws -> [UInt32] {
        try text.withUnsafeBytes { bytes in
            var reader = FrameReader(bytes)
            var order: [UInt32] = []
            while let frame = try reader.next() {
                if frame.type == .data || frame.type == .dataEnd { order.append(frame.stream) }
            }
            return order
        }
    }

    @Test func `streams are scheduled by priority, round robin among equals, without starvation`() throws {
        var streams = StreamMultiplexer(isDialer: true)
        let prefetch = try streams.open(service: "p", priority: .prefetch)
        let pulls = try (0..<2).map { _ in try streams.open(service: "b", priority: .pull) }
        let control = try streams.open(service: "c")
        for id in [prefetch] + pulls + [control] {
            for _ in 0..<2 {
                let isSent = streams.send([UInt8](repeating: 0, count: 1 << 20), on: id)
                #expect(isSent)
            }
        }
        var order: [UInt32] = []
        while true {
            let text = streams.fill()
            if text.isEmpty { break }
            order += try Self.order(text)
        }
        let firstPull = try #require(order.firstIndex { pulls.contains($0) })
        #expect(order[..<16].allSatisfy { $0 == control })
        #expect(order.count { $0 == prefetch } == 32 || order.count { $0 == prefetch } == 31)
        // One frame in seventeen goes to the lowest priority, so it appears before the others have finished.
        let firstPrefetch = try #require(order.firstIndex(of: prefetch))
        #expect(firstPrefetch == StreamScheduler.starvationLimit && firstPull > firstPrefetch)
        let turns = order.filter { pulls.contains($0) }
        #expect(zip(turns, turns.dropFirst()).allSatisfy { $0 != $1 })
    }

    @Test func `only control frames are sent without a bulk allowance`() throws {
        var streams = StreamMultiplexer(isDialer: true)
        let pull = try streams.open(service: "b", priority: .pull)
        let control = try streams.open(service: "c")
        for id in [pull, control] { _ = streams.send([1, 2, 3], on: id) }
        let first = try Self.order(streams.fill(bulkAllowance: 0))
        #expect(first == [control])
        #expect(streams.isBulkWaiting)
        let second = try Self.order(streams.fill())
        #expect(second == [pull])
        #expect(!streams.isBulkWaiting)
    }

    @Test func `excess credit, unknown streams and unknown priorities close the link`() throws {
        let records: [[UInt8]] = [
            RecordText.of(.credit, stream: 1, data: [0, 0, 0, 1]), RecordText.of(.credit, stream: 1, data: [0, 0, 1]),
            RecordText.of(.dataEnd, stream: 3), RecordText.of(.reset, stream: 9), RecordText.open(3, priority: 3),
            RecordText.open(3, ""), RecordText.open(4), RecordText.open(1),
            RecordText.of(.data, stream: 1, data: [0, 0, 0, 0, 1]),
            RecordText.of(.data, stream: 1, data: [0, 0, 0, 1]),
            RecordText.of(.data, stream: 1, data: [255, 255, 255, 255, 1]),
        ]
        for record in records {
            var streams = StreamMultiplexer(isDialer: false)
            _ = try streams.receive(RecordText.open(1))
            #expect(throws: LinkProtocolError.self, "\(record)") { try streams.receive(record) }
        }
    }

    @Test func `a message must have the length that it announced`() throws {
        for (second, isFine) in [
            ([UInt8](repeating: 1, count: 10), true), ([1], false), ([UInt8](repeating: 1, count: 11), false),
        ] {
            var streams = StreamMultiplexer(isDialer: false)
            _ = try streams.receive(RecordText.open(1))
            _ = try streams.receive(RecordText.of(.data, stream: 1, data: [0, 0, 0, 10, 7]))
            let rest = RecordText.of(.dataEnd, stream: 1, data: second)
            if isFine {
                _ = try streams.receive(rest)
                let taken = streams.take(1)
                #expect(taken == .message([7] + second))
            } else {
                #expect(throws: LinkProtocolError.self) { try streams.receive(rest) }
            }
        }
    }

    @Test func `a peer that opens too many streams is reset and then disconnected`() throws {
        var streams = StreamMultiplexer(isDialer: false)
        var opened = 0
        var id: UInt32 = 1
        var failure: (any Error)?
        while failure == nil, id < 100_000 {
            do {
                opened += try streams.receive(RecordText.open(id)).count
            } catch {
                failure = error
            }
            id += 2
        }
        #expect(opened == WireLimits.streamsMax * 2)
        #expect(failure is LinkProtocolError)
        #expect(streams.streams.count == WireLimits.streamsMax * 2)
    }

    @Test func `a peer that exceeds the link's buffer is disconnected, however many streams it uses`() throws {
        var streams = StreamMultiplexer(isDialer: false)
        // Each announces a message of nearly 1 MiB and sends one byte; announced memory counts before it is allocated.
        let announced: [UInt8] = [0, 15, 255, 254, 1]
        var failure: (any Error)?
        var id: UInt32 = 1
        while failure == nil, id < 1_000 {
            do {
                _ = try streams.receive(RecordText.open(id))
                _ = try streams.receive(RecordText.of(.data, stream: id, data: announced))
            } catch {
                failure = error
            }
            id += 2
        }
        #expect(streams.held <= WireLimits.linkBufferBytes)
        #expect("\(String(describing: failure))".contains("unread"))
        #expect(streams.streams.count == WireLimits.linkBufferBytes >> 20)
    }

    @Test func `buffered bytes return to zero however streams end`() throws {
        var streams = StreamMultiplexer(isDialer: false)
        for id in [1, 3, 5, 7] as [UInt32] {
            _ = try streams.receive(RecordText.open(id))
            _ = try streams.receive(RecordText.of(.dataEnd, stream: id, data: [1, 2]))
            _ = try streams.receive(RecordText.of(.data, stream: id, data: [0, 0, 0, 9, 1]))
        }
        #expect(streams.held > 0)
        _ = streams.take(1)
        streams.reset(1)
        _ = try streams.receive(RecordText.of(.reset, stream: 3))
        streams.finish(5)
        streams.abandon(5)
        streams.reset(7)
        #expect(streams.held == 0)
        _ = streams.fail()
        #expect(streams.held == 0)
    }
}

@Suite struct `Rate and concurrency limits` {
    @Test func `the token bucket passes its rate plus a short burst`() {
        var now = ContinuousClock.now
        var bucket = TokenBucket(rate: 10_000_000, now: now)
        var passed = 0
        for _ in 0..<1_000 {
            let allowance = bucket.allowance(at: now)
            if allowance > 0 {
                bucket.spend(min(allowance, 65_536))
                passed += min(allowance, 65_536)
            }
            now += .milliseconds(1)
        }
        #expect((10_000_000...10_600_000).contains(passed))
        bucket.spend(1_000_000)
        #expect(bucket.pause > .milliseconds(50) && bucket.pause < .milliseconds(200))
    }

    @Test func `queued pulls are served before queued prefetches, and control streams are never queued`() {
        var slots = ServingSlots(bulkMax: 2)
        let admitted = [
            slots.admit(1, .prefetch), slots.admit(2, .pull), slots.admit(3, .prefetch), slots.admit(4, .pull),
            slots.admit(5, .control),
        ]
        #expect(admitted == [true, true, false, false, true])
        let next = [slots.released(.control), slots.released(.pull), slots.released(.prefetch), slots.released(.pull)]
        #expect(next == [nil, 4, 3, nil])
        #expect(slots.running == 1)
    }
}

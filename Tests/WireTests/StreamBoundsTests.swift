import ClusterModel
import Testing

@testable import Wire

/// The exact limits of stream counts, stream endings and link buffers.
@Suite struct `Stream lifecycle` {
    private static let cost = 32

    @Test func `the lowest priority gets one frame after every sixteen, repeatedly`() {
        var turns = StreamScheduler()
        var order: [UInt32] = []
        turns.append(1, .control)
        turns.append(2, .prefetch)
        for _ in 0..<68 {
            guard let (stream, priority) = turns.next(allowsBulk: true) else { return }
            order.append(stream)
            turns.append(stream, priority)
        }
        #expect(order.indices.filter { order[$0] == 2 } == [16, 33, 50, 67])
        // A stream that is alone or not eligible is not counted as passed over.
        var alone = StreamScheduler()
        alone.append(2, .pull)
        #expect(!alone.isWaiting(allowsBulk: false) && alone.isWaiting(allowsBulk: true))
        let kept = alone.next(allowsBulk: false)
        #expect(kept == nil)
        let given = alone.next(allowsBulk: true)
        #expect(given?.stream == 2)
    }

    @Test func `a side may open 1,024 streams at once, until the stream IDs run out`() throws {
        var streams = StreamMultiplexer(isDialer: true)
        for _ in 0..<1_024 { _ = try streams.open(service: "x") }
        #expect(throws: StreamMultiplexer.OpenError.self) { try streams.open(service: "x") }
        streams.reset(1)
        #expect(try streams.open(service: "x") == 2_049)
        var old = StreamMultiplexer(isDialer: true)
        old.nextOwn = .max - 4
        #expect(try old.open(service: "x") == .max - 4)
        #expect(throws: StreamMultiplexer.OpenError.self) { try old.open(service: "x") }
    }

    @Test func `a peer's streams are counted separately from local ones`() throws {
        var streams = StreamMultiplexer(isDialer: false)
        for _ in 0..<1_024 { _ = try streams.open(service: "x") }
        var opened = 0
        for number in 0..<2_048 as Range<UInt32> {
            opened += try streams.receive(RecordText.open(number * 2 + 1)).count
        }
        #expect(opened == 2_048)
        // Resets that were sent no longer count as pending, so a peer that waits for them is not disconnected.
        var id: UInt32 = 4_097
        for _ in 0..<3 {
            for _ in 0..<4_096 {
                let events = try streams.receive(RecordText.open(id))
                #expect(events.isEmpty)
                id += 2
            }
            #expect(throws: LinkProtocolError.self) {
                var copy = streams
                _ = try copy.receive(RecordText.open(id))
            }
            #expect(try streams.dueFrames().count { $0.type == .reset } == 4_096)
        }
    }

    @Test func `service names have 1 to 64 bytes, and stream IDs must increase`() throws {
        var streams = StreamMultiplexer(isDialer: false)
        let longest = String(repeating: "s", count: 64)
        let events = try streams.receive(RecordText.open(5, longest))
        #expect(events == [.opened(stream: 5, service: longest, priority: .control)])
        for record in [
            RecordText.open(7, longest + "s"), RecordText.open(7, ""), RecordText.open(5), RecordText.open(3),
            RecordText.open(8), RecordText.open(0),
        ] {
            var copy = streams
            #expect(throws: LinkProtocolError.self) { try copy.receive(record) }
        }
    }

    @Test func `frames of a stream that was never opened close the link, those of a closed one do not`() throws {
        var streams = try StreamMultiplexer.opened(1, 3)
        let own = try streams.open(service: "x")
        #expect(own == 2)
        for id in [1, 3, 2] as [UInt32] { streams.reset(id) }
        for type in [FrameType.dataEnd, .finish, .reset] {
            for id in [1, 2, 3] as [UInt32] {
                let events = try streams.receive(RecordText.of(type, stream: id))
                #expect(events.isEmpty)
            }
            for id in [0, 4, 5] as [UInt32] {
                var copy = streams
                #expect(throws: LinkProtocolError.self, "\(type) \(id)") {
                    try copy.receive(RecordText.of(type, stream: id))
                }
            }
        }
        for id in [0, 4, 5] as [UInt32] {
            var copy = streams
            #expect(throws: LinkProtocolError.self) {
                try copy.receive(RecordText.of(.credit, stream: id, data: [0, 0, 0, 1]))
            }
        }
        #expect(throws: LinkProtocolError.self) {
            try streams.receive(RecordText.of(.ping, stream: 0, data: [1, 2, 3]))
        }
    }

    @Test func `a finish frame must follow a complete message, and no data may follow it`() throws {
        let finish = RecordText.of(.finish, stream: 1)
        var streams = try StreamMultiplexer.opened(1)
        _ = try streams.receive(finish)
        for record in [finish, messageText(1)] {
            var copy = streams
            #expect(throws: LinkProtocolError.self) { try copy.receive(record) }
        }
        var inside = try StreamMultiplexer.opened(1)
        _ = try inside.receive(RecordText.of(.data, stream: 1, data: [0, 0, 0, 9, 1]))
        #expect(throws: LinkProtocolError.self) { try inside.receive(finish) }
        let isSent = streams.send([1], on: 1)
        streams.finish(1)
        let isSentLate = streams.send([1], on: 1)
        #expect(isSent && !isSentLate)
        #expect(try streams.dueFrames().map(\.type) == [.dataEnd, .finish])
        streams.reset(1)
        #expect(try streams.dueFrames().isEmpty, "a stream that both have ended is not reset")
        #expect(streams.streams.count == 0)
    }

    @Test func `a released stream sends its queue, drops input, and is reset if the peer continues`()
        throws
    {
        for isPeerFinished in [true, false] {
            var streams = try StreamMultiplexer.opened(1)
            _ = try streams.receive(messageText(100))
            _ = streams.send([1, 2, 3], on: 1)
            streams.finish(1)
            streams.abandon(1)
            #expect(streams.held == 0)
            let late = try streams.receive(messageText(100))
            #expect(late.isEmpty && streams.held == 0)
            if isPeerFinished { _ = try streams.receive(RecordText.of(.finish, stream: 1)) }
            let types = try streams.dueFrames().map(\.type)
            #expect(types == [.dataEnd, .finish] + (isPeerFinished ? [] : [.reset]))
            #expect(streams.streams.count == 0)
        }
        var unfinished = try StreamMultiplexer.opened(1)
        unfinished.abandon(1)
        #expect(try unfinished.dueFrames().map(\.type) == [.reset])
        var done = try StreamMultiplexer.opened(1)
        done.finish(1)
        _ = try done.dueFrames()
        done.abandon(1)
        #expect(try done.dueFrames().map(\.type) == [.reset], "its peer is still sending")
        #expect(done.streams.count == 0)
    }

    @Test func `after a reset, messages can be read only if the peer had finished the stream`() throws {
        let reset = RecordText.of(.reset, stream: 1)
        for isPeerFinished in [true, false] {
            var streams = try StreamMultiplexer.opened(1)
            _ = streams.send([UInt8](repeating: 1, count: 300 << 10), on: 1)
            _ = try streams.receive(messageText(100))
            if isPeerFinished { _ = try streams.receive(RecordText.of(.finish, stream: 1)) }
            let events = try streams.receive(reset)
            #expect(events == [.readable(stream: 1), .writable(stream: 1)])
            #expect(streams.isReset(1) && streams.streams[1]?.queuedBytes == 0)
            let taken = [streams.take(1), streams.take(1)]
            let message = StreamMultiplexer.Taken.message([UInt8](repeating: 1, count: 100))
            #expect(taken == (isPeerFinished ? [message, .end] : [.reset, .reset]))
            #expect(streams.held == 0)
            let again = try streams.receive(reset)
            #expect(again.isEmpty)
            let late = isPeerFinished ? [] : try streams.receive(messageText(9))
            #expect(late.isEmpty && streams.held == 0)
            streams.reset(1)
            #expect(try streams.dueFrames().isEmpty, "who was reset is not told")
        }
    }

    @Test func `a message has at most 1 MiB, whether announced or complete`() throws {
        var whole = try StreamMultiplexer.opened(1)
        _ = try whole.receive(messageText(1 << 20))
        #expect(throws: LinkProtocolError.self) { try whole.receive(messageText((1 << 20) + 1)) }
        for (rest, isFine) in [((1 << 20) - 1, true), (1 << 20, false)] {
            var streams = try StreamMultiplexer.opened(1)
            let record = RecordText.of(
                .data, stream: 1, data: (0..<4).map { UInt8(rest >> ((3 - $0) * 8) & 255) } + [1])
            if isFine {
                _ = try streams.receive(record)
            } else {
                #expect(throws: LinkProtocolError.self) { try streams.receive(record) }
            }
        }
    }

    @Test func `a link buffers exactly 64 MiB, including frame costs and announced bytes`() throws {
        for (last, isFine) in [(0, true), (1, false)] {
            var streams = StreamMultiplexer(isDialer: false)
            func announce(_ id: UInt32, _ held: Int) throws {
                _ = try streams.receive(RecordText.open(id))
                let rest = held - Self.cost - 1
                _ = try streams.receive(
                    RecordText.of(.data, stream: id, data: (0..<4).map { UInt8(rest >> ((3 - $0) * 8) & 255) } + [1]))
            }
            for number in 0..<63 as Range<UInt32> { try announce(number * 2 + 1, 1 << 20) }
            if isFine {
                try announce(127, 1 << 20)
                #expect(streams.held == 64 << 20)
                _ = try streams.receive(RecordText.open(129))
                #expect(throws: LinkProtocolError.self) { try streams.receive(messageText(0, on: 129)) }
            } else {
                #expect(throws: LinkProtocolError.self) { try announce(127, (1 << 20) + last) }
            }
        }
    }

    @Test func `each ping gets one pong, and only the newest if several are pending`() throws {
        var streams = try StreamMultiplexer.opened()
        for payload in [1, 2] as [UInt8] {
            let events = try streams.receive(
                RecordText.of(.ping, stream: 0, data: [0, 0, 0, 0, 0, 0, 0, payload]))
            #expect(events.isEmpty)
        }
        #expect(streams.fill() == RecordText.of(.pong, stream: 0, data: [0, 0, 0, 0, 0, 0, 0, 2]))
        #expect(streams.fill().isEmpty)
    }
}

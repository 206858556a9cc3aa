import ClusterModel
import Sodium
import Testing

@testable import UVLoop
@testable import Wire

@Suite struct `Records of a link` {
    /// Returns established machines and a stream that the dialer has opened.
    private static func connected(
        _ change: (Handshake.Role, inout PeerLinkConfiguration) -> Void = { _, _ in }
    ) throws -> (dialer: LinkMachine, listener: LinkMachine, stream: UInt32) {
        var (dialer, listener) = try machines(keys: nil, change)
        _ = try exchange(&dialer, &listener)
        let id = try dialer.streams.open(service: "bulk", priority: .pull)
        return (dialer, listener, id)
    }

    @Test func `messages arrive across key updates`() throws {
        var (dialer, listener, id) = try Self.connected { $1.rekeyBytes = 10_000 }
        for number in UInt8(0)..<30 {
            let message = [UInt8](repeating: number, count: 4_000)
            _ = dialer.streams.send(message, on: id)
            _ = try exchange(&dialer, &listener)
            let taken = listener.streams.take(id)
            #expect(taken == .message(message))
        }
        #expect(dialer.sent.rekeys == 9)
        #expect(dialer.sent.bytes == listener.received.bytes)
    }

    @Test(arguments: UInt64(0)..<12) func `frames arrive however TCP divides the bytes`(_ seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        var (dialer, listener, id) = try Self.connected()
        let message = RandomBytes.make(Int.random(in: 600_000...1 << 20, using: &random))
        _ = dialer.streams.send(message, on: id)
        var bytes: ArraySlice<UInt8> = []
        while case let more = try dialer.takeOutput().bytes, !more.isEmpty { bytes += more }
        while !bytes.isEmpty {
            let countMax = [3, 20_000, 70_000, 600_000][Int.random(in: 0..<4, using: &random)]
            let count = Int.random(in: 1...countMax, using: &random)
            _ = try listener.receive(Array(bytes.prefix(count)))
            bytes = bytes.dropFirst(count)
        }
        let taken = listener.streams.take(id)
        #expect(taken == .message(message))
    }

    /// The ways in which an attacker on the path can tamper with records.
    enum Mischief: CaseIterable { case flip, repeated, leaveOut, swap, cut, splice }

    @Test(arguments: Mischief.allCases, UInt64(0)..<20)
    func `a corrupt or out-of-sequence record closes the link`(_ mischief: Mischief, _ seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        var (dialer, listener, id) = try Self.connected()
        _ = dialer.streams.send([UInt8](repeating: 3, count: 200_000), on: id)
        var records = try dialer.takeRecords()
        try #require(records.count >= 3)
        let index = Int.random(in: 0..<records.count - 1, using: &random)
        switch mischief {
        case .flip:
            let place = Int.random(in: 5..<records[index].count, using: &random)
            records[index][place] ^= 1 << UInt8.random(in: 0..<8, using: &random)
        case .repeated: records.insert(records[index], at: index + 1)
        case .leaveOut: records.remove(at: index)
        case .swap: records.swapAt(index, index + 1)
        case .cut: records[index].removeLast(Int.random(in: 1...40, using: &random))
        case .splice: records[index] = records[index + 1]
        }
        var failure: (any Error)?
        var events: [LinkMachine.Event] = []
        do {
            for record in records { events += try listener.receive(record) }
        } catch {
            failure = error
        }
        #expect(failure as? LinkProtocolError == .damaged)
        #expect(!events.contains(.stream(.readable(stream: id))) || mischief == .repeated)
    }

    @Test(arguments: [WireLimits.frameBytesMax - 7, 1 << 20, (1 << 24) - 1])
    func `a frame that is too long is refused at its header`(_ length: Int) {
        var text = RecordText()
        text.append(code: FrameType.dataEnd.rawValue, stream: 1, length: length, data: [])
        #expect(throws: LinkProtocolError.violation("a frame of \(length + 8) bytes")) {
            try text.bytes.withUnsafeBytes { try FrameReader.completeBytes(in: $0) }
        }
    }

    @Test func `the inbound buffer holds one batch, and reuses its block once it is empty`() throws {
        var inbound = InboundBytes(pool: BlockPool())
        let first = inbound.readBuffer()
        #expect(first.count == WireLimits.batchBytesMax)
        inbound.filled(first.count)
        #expect(inbound.isFull)
        let count = inbound.consume { bytes -> Int? in
            defer { bytes = UnsafeRawBufferPointer(start: nil, count: 0) }
            return bytes.count
        }
        #expect(count == first.count)
        #expect(!inbound.isFull)
        let second = inbound.readBuffer()
        #expect(second.start == first.start)
    }
}

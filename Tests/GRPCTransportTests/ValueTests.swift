import GRPCCore
import Testing

@testable import GRPCTransport

/// Logic that needs no connection.
struct ValueTests {
    @Test(arguments: [1, 2, 5, 6, 1_000])
    func `messages are parsed regardless of chunk boundaries`(piece: Int) throws {
        let messages: [[UInt8]] = [[], [1], Array(0..<200), [], [9, 9]]
        let bytes = messages.flatMap { MessageReader.prefix(count: $0.count) + $0 }
        var reader = MessageReader(bytesMax: 200)
        var found: [[UInt8]] = []
        for start in stride(from: 0, to: bytes.count, by: piece) {
            try bytes[start..<min(start + piece, bytes.count)].withUnsafeBytes {
                try reader.take($0) { message, _ in found.append(message) }
            }
        }
        #expect(found == messages)
        #expect(!reader.isWithinMessage)
    }

    @Test
    func `unexpectedly compressed and oversized messages are errors`() {
        var reader = MessageReader(bytesMax: 200)
        let compressed = RPCError(
            code: .internalError, message: "a message is compressed, though the call's headers name no encoding")
        #expect(throws: compressed) {
            try [1, 0, 0, 0, 1].withUnsafeBytes { (bytes) in try reader.take(bytes) { _, _ in } }
        }
        reader = MessageReader(bytesMax: 200)
        let tooLarge = RPCError(
            code: .resourceExhausted, message: "a message of 201 bytes is larger than the limit of 200")
        #expect(throws: tooLarge) {
            try [UInt8]([0, 0, 0, 0, 201]).withUnsafeBytes { try reader.take($0) { _, _ in } }
        }
    }

    @Test
    func `queued messages are read as one byte stream`() {
        var unsent = UnsentBytes()
        let messages: [[UInt8]] = [[1], [UInt8](repeating: 2, count: 20_000), []]
        for message in messages { unsent.append(message: message) }
        #expect(unsent.count == 20_001 + 15)
        var bytes: [UInt8] = []
        var destination = [UInt8](repeating: 0, count: 4_099)
        while unsent.count > 0 {
            let count = destination.withUnsafeMutableBytes { unsent.move(into: $0) }
            bytes += destination.prefix(count)
        }
        #expect(bytes == messages.flatMap { MessageReader.prefix(count: $0.count) + $0 })
    }

    @Test(arguments: [
        ("plain", "plain"), ("100 %", "100 %25"), ("a\nb", "a%0Ab"), ("»", "%C2%BB"), ("", ""),
    ])
    func `status messages round-trip through percent-encoding`(text: String, escaped: String) {
        #expect(GRPCMessageEncoding.encoded(text) == escaped)
        #expect(GRPCMessageEncoding.decoded(escaped) == text)
    }

    @Test(arguments: [("%", "%"), ("%4", "%4"), ("%zz1", "%zz1"), ("%41%", "A%")])
    func `invalid escapes are left unchanged`(escaped: String, text: String) {
        #expect(GRPCMessageEncoding.decoded(escaped) == text)
    }

    @Test
    func `only gRPC calls are accepted`() {
        let good = [
            HeaderField(":method", "POST"), HeaderField(":path", "/a.B/C"),
            HeaderField("content-type", "application/grpc+proto"), HeaderField("x", "1"),
            HeaderField("y-bin", "AAE=,Ag"),
        ]
        guard case .call(let method, let metadata, .identity) = RequestHead.read(good) else {
            Issue.record("refused")
            return
        }
        #expect(method == MethodDescriptor(fullyQualifiedService: "a.B", method: "C"))
        #expect(Array(metadata[stringValues: "x"]) == ["1"])
        #expect(Array(metadata[binaryValues: "y-bin"]) == [[0, 1], [2]])
        #expect(metadata.count == 3)

        for (name, value, status) in [
            (":method", "GET", "405"), ("content-type", "text/html", "415"),
            ("content-type", "application/grpc-web", "415"),
        ] {
            let fields = good.map { $0.name == name ? HeaderField(name, value) : $0 }
            guard case .refused(let answer) = RequestHead.read(fields) else {
                Issue.record("\(name): \(value) was taken")
                continue
            }
            #expect(answer[":status"] == status)
        }
        for (name, value) in [(":path", "/nothing"), (":path", "a/b"), (":path", "//"), ("grpc-encoding", "br")] {
            let fields = good.filter { $0.name != name } + [HeaderField(name, value)]
            guard case .refused(let answer) = RequestHead.read(fields) else {
                Issue.record("\(name): \(value) was taken")
                continue
            }
            #expect(answer["grpc-status"] == "12")
        }
    }

    @Test
    func `a timeout must be digits and a unit, in every header`() {
        func isAccepted(_ timeout: String) -> Bool {
            let fields = [
                HeaderField(":method", "POST"), HeaderField(":path", "/a.B/C"),
                HeaderField("content-type", "application/grpc"), HeaderField("grpc-timeout", "1S"),
                HeaderField("grpc-timeout", timeout),
            ]
            return if case .call = RequestHead.read(fields) { true } else { false }
        }
        let accepted = ["0n", "99999999H", "", "S", "12", "1s", "+1S", "1.5S", "123456789m"].filter(isAccepted)
        #expect(accepted == ["0n", "99999999H"])
    }

    @Test
    func `the flood guard allows 10,000 idle frames, plus 8 per useful frame and 100 per second`() {
        let start = ContinuousClock.now
        var floodGuard = FloodGuard(now: start)
        func allowed(at now: ContinuousClock.Instant) -> Int {
            var count = 0
            while floodGuard.idleFrame(now: now) { count += 1 }
            return count
        }
        #expect(allowed(at: start) == 10_000)
        floodGuard.usefulFrame()
        #expect(allowed(at: start) == 8)
        #expect(allowed(at: start + .seconds(1)) == 100)
    }

    @Test
    func `the flood guard allows 1,000 resets of unanswered calls, plus one per answered call`() {
        let start = ContinuousClock.now
        var floodGuard = FloodGuard(now: start)
        func allowed() -> Int {
            var count = 0
            while floodGuard.unansweredReset(now: start) { count += 1 }
            return count
        }
        #expect(allowed() == 1_000)
        floodGuard.callAnswered()
        #expect(allowed() == 1)
    }
}

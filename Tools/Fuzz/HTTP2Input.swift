internal import ArchiveFixtures
internal import GRPCCore
internal import GRPCTransport
internal import Tasks

/// HTTP/2 frames, parsed from lines of the form `TYPE FLAGS STREAM WORD...`; other lines are sent as they are.
///
/// A word is a 32-bit number, a header `NAME=VALUE`, a gRPC message `plain;TEXT` or `gzip;TEXT`, a byte `byte;NUMBER`,
/// or literal bytes. If the first line is `session`, the node is the HTTP/2 client, as in the tunnel of a session.
struct HTTP2Input: RegistrableRPCService {
    private static let method = MethodDescriptor(fullyQualifiedService: "a", method: "b")
    /// All tasks share one thread, so that they run in the same order every time.
    private static let executor = QueueExecutor()
    /// Enough turns for a call to start and to answer a message.
    private static let yieldsPerFrame = 12

    private let isSession: Bool
    private let frames: [[UInt8]]

    init(_ bytes: [UInt8]) {
        isSession = bytes.starts(with: "session".utf8)
        let preface = isSession ? [] : [Array("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8)]
        frames = preface + bytes.split(separator: UInt8(ascii: "\n")).dropFirst(isSession ? 1 : 0).map(Self.frame)
    }

    private static func frame(_ line: ArraySlice<UInt8>) -> [UInt8] {
        let words = line.split(separator: UInt8(ascii: " "))
        let head = words.prefix(3).compactMap(number)
        guard head.count == 3 else { return Array(line) }
        let payload = words.dropFirst(3).flatMap(encode)
        return zip([payload.count] + head, [3, 1, 1, 4]).flatMap(bigEndian) + payload
    }

    private static func encode(_ word: ArraySlice<UInt8>) -> [UInt8] {
        if let value = number(word) { return bigEndian(value, 4) }
        if let sign = word.firstIndex(of: UInt8(ascii: "=")) {
            // RFC 7541 §6.2.2; a length below 127 takes one byte.
            let parts = [word[..<sign], word[(sign + 1)...]].map { $0.prefix(126) }
            return [0] + parts.flatMap { [UInt8($0.count)] + $0 }
        }
        guard let end = word.firstIndex(of: UInt8(ascii: ";")) else { return Array(word) }
        let text = word[(end + 1)...]
        if let value = number(text) { return bigEndian(value, 1) }
        let isCompressed = word.starts(with: "gzip".utf8)
        let message = isCompressed ? ArchiveSamples.gzipped(Array(text)) : Array(text)
        return [[isCompressed ? 1 : 0], bigEndian(message.count, 4), message].flatMap { $0 }
    }

    private static func number(_ word: ArraySlice<UInt8>) -> Int? { Int(String(decoding: word, as: UTF8.self)) }

    private static func bigEndian(_ value: Int, _ count: Int) -> [UInt8] {
        withUnsafeBytes(of: value.bigEndian) { Array($0.suffix(count)) }
    }

    /// Sends the frames to a new connection and closes it, after which all its calls must end.
    func send() async throws {
        var limits = HTTP2Limits()
        limits.messageBytesMax = 512
        limits.headerBytesMax = 1_024
        limits.unsentBytesMax = 64
        limits.callsMax = 4
        limits.cancellationGracePeriod = .zero
        let tunnel = HTTP2Tunnel(isSession ? .client : .server, limits: limits)
        try await withTaskExecutorPreference(Self.executor) {
            try await withThrowingTaskGroup(of: Void.self) { group in
                defer { tunnel.close(reason: "the input has ended") }
                group.addTask { while await tunnel.nextOutput() != nil {} }
                group.addTask { try? await run(on: tunnel) }
                for frame in frames + [[]] {
                    for _ in 0..<Self.yieldsPerFrame { await Task.yield() }
                    guard frame.isEmpty || frame.withUnsafeBytes(tunnel.receive) else { throw FuzzTargets.Refused() }
                }
            }
        }
    }

    private func run(on tunnel: HTTP2Tunnel) async throws {
        guard isSession else {
            return try await GRPCServer(transport: HTTP2ServerTransport(tunnel), services: [self]).serve()
        }
        try await HTTP2ClientTransport(tunnel).withBulkCall(Self.method, metadata: [:]) { call in
            while let messages = try await call.receive() { await call.send(messages) }
        }
    }

    func registerMethods<Transport: ServerTransport>(with router: inout RPCRouter<Transport>) {
        router.registerHandler(forMethod: Self.method, deserializer: RawMessages(), serializer: RawMessages()) {
            request, _ in
            StreamingServerResponse(metadata: request.metadata) { writer in
                try await writer.write(contentsOf: request.messages)
                return [:]
            }
        }
    }
}

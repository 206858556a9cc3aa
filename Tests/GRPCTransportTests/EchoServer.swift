import Foundation
import GRPCCore
import GRPCTransport

/// Passes messages through unchanged.
struct Raw: MessageSerializer, MessageDeserializer {
    func serialize<Bytes: GRPCContiguousBytes>(_ message: [UInt8]) throws -> Bytes { Bytes(message) }
    func deserialize<Bytes: GRPCContiguousBytes>(_ bytes: Bytes) throws -> [UInt8] {
        bytes.withUnsafeBytes { Array($0) }
    }
}

extension MethodDescriptor {
    /// Sends back every message.
    static let echo = MethodDescriptor(fullyQualifiedService: "test.Echo", method: "Echo")
    /// Sends as many messages as the request has bytes, each of 1,000 bytes.
    static let many = MethodDescriptor(fullyQualifiedService: "test.Echo", method: "Many")
    /// Sends as many mebibytes as the first byte says, in messages of one each.
    static let bulk = MethodDescriptor(fullyQualifiedService: "test.Echo", method: "Bulk")
    /// Responds with an error.
    static let fail = MethodDescriptor(fullyQualifiedService: "test.Echo", method: "Fail")
    /// Sends no message, and ends when its context is cancelled.
    static let hang = MethodDescriptor(fullyQualifiedService: "test.Echo", method: "Hang")
    /// Like `hang`, but observes only task cancellation.
    static let deaf = MethodDescriptor(fullyQualifiedService: "test.Echo", method: "Deaf")
    /// Responds without reading the request.
    static let hasty = MethodDescriptor(fullyQualifiedService: "test.Echo", method: "Hasty")
}

struct EchoService: RegistrableRPCService {
    /// Called when a hanging call starts and when it ends.
    var hanging: @Sendable (Bool) -> Void = { _ in }
    /// Called for each large message written.
    var wrote: @Sendable () -> Void = {}

    func registerMethods<Transport: ServerTransport>(with router: inout RPCRouter<Transport>) {
        func register(
            _ method: MethodDescriptor,
            _ handler:
                @escaping @Sendable (StreamingServerRequest<[UInt8]>, ServerContext) async throws
                -> StreamingServerResponse<[UInt8]>
        ) {
            router.registerHandler(forMethod: method, deserializer: Raw(), serializer: Raw(), handler: handler)
        }
        register(.echo) { request, _ in
            var metadata: Metadata = [:]
            for (key, value) in request.metadata where key.hasPrefix("x-") {
                switch value {
                case .string(let text): metadata.addString(text, forKey: key)
                case .binary(let bytes): metadata.addBinary(bytes, forKey: key)
                }
            }
            return StreamingServerResponse(metadata: metadata) { writer in
                for try await message in request.messages { try await writer.write(message) }
                return ["x-trailer": "end"]
            }
        }
        register(.many) { request, _ in
            StreamingServerResponse { writer in
                for try await message in request.messages {
                    for byte in message { try await writer.write([UInt8](repeating: byte, count: 1_000)) }
                }
                return [:]
            }
        }
        register(.bulk) { request, _ in
            StreamingServerResponse { writer in
                let message = [UInt8](repeating: 7, count: 1 << 20)
                for try await count in request.messages {
                    for _ in 0..<(count.first ?? 0) {
                        try await writer.write(message)
                        wrote()
                    }
                }
                return [:]
            }
        }
        register(.fail) { _, _ in
            throw RPCError(
                code: .notFound, message: "100 % of »nothing«\n",
                metadata: ["grpc-status-details-bin": .binary([0, 255, 7])])
        }
        register(.hasty) { _, _ in
            StreamingServerResponse { writer in
                try await writer.write([1])
                return [:]
            }
        }
        register(.hang) { _, context in
            StreamingServerResponse { _ in
                hanging(true)
                defer { hanging(false) }
                try await context.cancellation.cancelled
                return [:]
            }
        }
        register(.deaf) { _, _ in
            StreamingServerResponse { _ in
                hanging(true)
                defer { hanging(false) }
                while true { try await Task.sleep(for: .seconds(600)) }
            }
        }
    }
}

/// A server with the echo service on a Unix socket of its own.
struct EchoServer: Sendable {
    let path: String

    static func run(
        _ service: EchoService = EchoService(), limits: HTTP2Limits = HTTP2Limits(),
        _ body: @escaping @Sendable (EchoServer, GRPCServer<HTTP2ServerTransport>) async throws -> Void
    ) async throws {
        let path = NSTemporaryDirectory() + "h2-" + UUID().uuidString.prefix(8) + ".sock"
        defer { unlink(path) }
        let transport = try HTTP2ServerTransport(listening: try listener(path), tls: nil, limits: limits)
        let server = GRPCServer(transport: transport, services: [service])
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask { try await server.serve() }
            try await body(EchoServer(path: path), server)
            server.beginGracefulShutdown()
            try await group.waitForAll()
        }
    }

    private static func listener(_ path: String) throws -> Int32 {
        let descriptor = socket(AF_UNIX, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
        var address = sockaddr_un()
        address.sun_family = sa_family_t(AF_UNIX)
        withUnsafeMutableBytes(of: &address.sun_path) { $0.copyBytes(from: path.utf8) }
        let status = withUnsafePointer(to: &address) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) {
                bind(descriptor, $0, socklen_t(MemoryLayout<sockaddr_un>.size))
            }
        }
        guard status == 0, listen(descriptor, 64) == 0 else { throw POSIXError(.EADDRINUSE) }
        return descriptor
    }

    func withBulkCall(_ method: MethodDescriptor, _ body: (BulkCall) async throws -> Void) async throws {
        let socket = try await Socket.connect(path: path, within: .seconds(5), on: try SocketPoller())
        let transport = HTTP2ClientTransport(socket, tls: nil, authority: "localhost")
        try await withGRPCClient(transport: transport) { _ in
            try await transport.withBulkCall(method, metadata: [:], body)
        }
    }

    func withClient<Value: Sendable>(
        _ body: (GRPCClient<HTTP2ClientTransport>) async throws -> Value
    ) async throws -> Value {
        let socket = try await Socket.connect(path: path, within: .seconds(5), on: try SocketPoller())
        return try await withGRPCClient(
            transport: HTTP2ClientTransport(socket, tls: nil, authority: "localhost"), handleClient: body)
    }
}

extension GRPCClient {
    /// Sends messages and collects the responses.
    func exchange(_ method: MethodDescriptor, _ messages: [[UInt8]], metadata: Metadata = [:]) async throws -> [[UInt8]]
    {
        try await bidirectionalStreaming(
            request: StreamingClientRequest(metadata: metadata) { writer in
                for message in messages { try await writer.write(message) }
            }, descriptor: method, serializer: Raw(), deserializer: Raw(), options: .defaults
        ) { response in
            var answers: [[UInt8]] = []
            for try await message in response.messages { answers.append(message) }
            return answers
        }
    }
}

import ControlAPI
import Foundation
import GRPCCore
import GRPCTransport
import Interfaces
import Logging
import Protos
import SwiftProtobuf

typealias Control = Moby_Buildkit_V1_Control
typealias Bridge = Moby_Buildkit_V1_Frontend_LLBBridge
typealias NodeClient = GRPCClient<HTTP2ClientTransport>

/// A test server's backend, and a client connected to its socket.
struct Harness: Sendable {
    let client: NodeClient
    let backend: RecordingBackend
    let history: MemoryHistory
    let server: APIServer
    let directory: String

    var control: Control.Client<HTTP2ClientTransport> { .init(wrapping: client) }
    var bridge: Bridge.Client<HTTP2ClientTransport> { .init(wrapping: client) }
    var socket: String { directory + "/api.sock" }

    /// Runs a server on a Unix socket in a temporary directory, and cleans up afterwards.
    static func run(
        _ backend: RecordingBackend = RecordingBackend(), _ body: @Sendable (Harness) async throws -> Void
    ) async throws {
        let directory = NSTemporaryDirectory() + "pbapi-" + UUID().uuidString.prefix(8)
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
        defer { try? FileManager.default.removeItem(atPath: directory) }
        let path = directory + "/api.sock"
        let history = MemoryHistory()
        var logger = Logger(label: "test")
        logger.logLevel = .critical
        let server = try APIServer(
            addresses: [try APIAddress("unix://" + path)], tls: nil, backend: backend,
            history: history, cluster: LoneNode(), logger: logger)
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask { try await server.run() }
            let socket = try await Socket.connect(path: path, within: .seconds(5), on: try SocketPoller())
            let transport = HTTP2ClientTransport(socket, tls: nil, authority: "localhost")
            try await withGRPCClient(transport: transport) { client in
                try await body(
                    Harness(client: client, backend: backend, history: history, server: server, directory: directory))
            }
            server.stop(grace: .seconds(2))
            try await group.waitForAll()
        }
    }

    /// Gateway calls name their build in a header.
    static func metadata(_ reference: String) -> Metadata { ["buildkit-controlapi-buildid": .string(reference)] }

    /// Keeps a session that serves `services` open while `body` runs, as `buildctl` does.
    func withSession(
        id: String, sharedKey: String = "", methods: [String], services: [any RegistrableRPCService],
        headers: [String: String] = [:], _ body: @Sendable @escaping () async throws -> Void
    ) async throws {
        let end = HTTP2Tunnel(.server, limits: HTTP2Limits())
        let inner = GRPCServer(transport: HTTP2ServerTransport(end), services: services)
        var metadata = Metadata()
        metadata.addString(id, forKey: "x-docker-expose-session-uuid")
        metadata.addString(sharedKey, forKey: "x-docker-expose-session-sharedkey")
        for (name, value) in headers { metadata.addString(value, forKey: name) }
        for method in methods { metadata.addString(method, forKey: "x-docker-expose-session-grpc-method") }
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask { try await inner.serve() }
            defer { end.close(reason: "the test is over") }
            try await control.session(
                metadata: metadata,
                requestProducer: { writer in
                    try await withThrowingTaskGroup(of: Void.self) { group in
                        group.addTask {
                            while let bytes = await end.nextOutput() {
                                try await writer.write(.with { $0.data = Data(bytes) })
                            }
                        }
                        group.addTask { try await body() }
                        try await group.next()
                        group.cancelAll()
                    }
                },
                onResponse: { response in
                    for try await message in response.messages { _ = message.data.withUnsafeBytes { end.receive($0) } }
                })
        }
    }
}

/// Waits until a condition holds, for at most thirty seconds.
func eventually(_ condition: @Sendable () async -> Bool) async -> Bool {
    let deadline = ContinuousClock.now + .seconds(30)
    while ContinuousClock.now < deadline {
        if await condition() { return true }
        try? await Task.sleep(for: .milliseconds(5))
    }
    return false
}

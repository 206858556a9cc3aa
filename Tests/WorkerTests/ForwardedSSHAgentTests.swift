import Foundation
import Interfaces
import Synchronization
import Tasks
import Testing

@testable import Worker

/// Forwarding of a client's SSH agent to programs that the node runs.
@Suite(.timeLimit(.minutes(1))) struct ForwardedSSHAgentTests {
    /// An agent that rejects and records every request.
    private final class Agent: StepSession, ByteDuplex {
        let requested = Mutex<[UInt8]>([])
        private let answers = AsyncStream<[UInt8]>.makeStream()

        func secret(_ id: String) async throws -> [UInt8]? { nil }
        func credentials(forHost host: String) async throws -> RegistryCredentials? { nil }
        func hasSSHAgent(_ id: String) async throws -> Bool { true }
        func connectSSHAgent(_ id: String) async throws -> any ByteDuplex { self }

        func read() async throws -> [UInt8]? {
            for await answer in answers.stream { return answer }
            return nil
        }
        func write(_ bytes: [UInt8]) async throws {
            requested.withLock { $0 += bytes }
            // SSH_AGENT_FAILURE
            answers.continuation.yield([0, 0, 0, 1, 5])
        }
        func finishWriting() async { answers.continuation.finish() }
        func close() { answers.continuation.finish() }
    }

    @Test func `connections beyond the limit are closed, and the others are served`() async throws {
        let directory = "/tmp/peerbuild-agent-" + UUID().uuidString
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: false)
        defer { try? FileManager.default.removeItem(atPath: directory) }
        let agent = try SSHSocket(
            directory: directory, name: "s", options: (uid: getuid(), gid: getgid(), mode: 0o600), agentID: "default")
        var address = sockaddr_un()
        address.sun_family = sa_family_t(AF_UNIX)
        withUnsafeMutableBytes(of: &address.sun_path) { $0.copyBytes(from: agent.path.utf8) }
        let forwarder = SSHForwarder(connectionsMax: 1)
        let clients = (0..<2).map { _ in socket(AF_UNIX, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0) }
        defer { for client in clients { close(client) } }
        for client in clients {
            let code = withUnsafePointer(to: &address) { pointer in
                pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) {
                    connect(client, $0, socklen_t(MemoryLayout<sockaddr_un>.size))
                }
            }
            try #require(code == 0)
            forwarder.accept(from: agent)
        }
        #expect(write(clients[0], "x", 1) == 1)
        async let served: Void = forwarder.serve(Agent())
        let counts = try await BlockingThread.run {
            clients.map { client -> Int in
                var request = pollfd(fd: client, events: Int16(POLLIN), revents: 0)
                var bytes = [UInt8](repeating: 0, count: 16)
                return poll(&request, 1, 20_000) == 1 ? read(client, &bytes, 16) : -1
            }
        }
        forwarder.finish()
        await served
        #expect(counts == [5, 0])
    }

    @Test func `a program reaches the client's agent through a temporary socket`() async throws {
        let agent = Agent()
        let path = Mutex("")
        try await ForwardedSSHAgent.withSocket("default", of: agent) { socket in
            path.withLock { $0 = socket }
            let program = Process()
            program.executableURL = URL(fileURLWithPath: "/usr/bin/ssh-add")
            program.arguments = ["-l"]
            program.environment = ["SSH_AUTH_SOCK": socket]
            program.standardError = FileHandle.nullDevice
            await withCheckedContinuation { ended in
                program.terminationHandler = { _ in ended.resume() }
                do { try program.run() } catch { ended.resume() }
            }
        }
        // SSH_AGENTC_REQUEST_IDENTITIES
        #expect(agent.requested.withLock(\.self).starts(with: [0, 0, 0, 1, 11]))
        #expect(!FileManager.default.fileExists(atPath: path.withLock(\.self)))
    }
}

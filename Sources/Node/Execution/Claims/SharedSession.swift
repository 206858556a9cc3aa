package import ClusterModel
package import Interfaces
package import OCI
internal import Solver
internal import Synchronization

/// Combines the client sessions that wait for one piece of work; each is tried in turn until one has the requested
/// item.
///
/// Sessions are tried in order of arrival. A client that has left is skipped, and one that joins during the work is
/// included.
package final class SharedSession: StepSession {
    private let sessions: @Sendable () async -> [any StepSession]
    private let agentLost = Mutex(false)

    /// Whether a client disconnected while the work used its SSH agent, which may explain a failure.
    var hasLostAgent: Bool { agentLost.withLock(\.self) }

    /// Calls `sessions` before each request, to get the clients that are currently waiting.
    package init(_ sessions: @escaping @Sendable () async -> [any StepSession]) { self.sessions = sessions }

    package func secret(_ id: String) async throws -> [UInt8]? { try await first { try await $0.secret(id) } }

    package func credentials(forHost host: String) async throws -> RegistryCredentials? {
        try await first { try await $0.credentials(forHost: host) }
    }

    package func loginFingerprint(forHost host: String) async throws -> Digest? {
        try await first { try await $0.loginFingerprint(forHost: host) }
    }

    /// The token of the first client that provides one.
    package func registryToken(for request: RegistryTokenRequest) async throws -> RegistryToken? {
        try await first { try await $0.registryToken(for: request) }
    }

    package func hasSSHAgent(_ id: String) async throws -> Bool {
        try await first { try await $0.hasSSHAgent(id) ? true : nil } ?? false
    }

    package func connectSSHAgent(_ id: String) async throws -> any ByteDuplex {
        do {
            let agent = try await first { session in
                try await session.hasSSHAgent(id) ? try await session.connectSSHAgent(id) : nil
            }
            guard let agent else {
                throw VertexFailure("no client that is waiting for this step provides the SSH agent \(id) any longer")
            }
            return MonitoredAgent(agent) { [weak self] in self?.agentLost.withLock { $0 = true } }
        } catch {
            agentLost.withLock { $0 = true }
            throw error
        }
    }

    package func judgeProxyRequest(_ url: String) async throws -> ProxyDecision? {
        try await first { try await $0.judgeProxyRequest(url) }
    }

    package func record(_ capture: ProxyCapture) async {
        for session in await sessions() { await session.record(capture) }
    }

    /// Returns the first non-nil response; throws the first error if no client has one.
    private func first<Response: Sendable>(
        _ request: (any StepSession) async throws -> Response?
    ) async throws -> Response? {
        var failure: (any Error)?
        var tried: Set<ObjectIdentifier> = []
        // Clients that join during the loop are tried too.
        while let session = await sessions().first(where: { !tried.contains(ObjectIdentifier($0)) }) {
            tried.insert(ObjectIdentifier(session))
            do {
                if let response = try await request(session) { return response }
            } catch {
                try Task.checkCancellation()
                failure = failure ?? error
            }
        }
        if let failure { throw failure }
        guard !tried.isEmpty else {
            throw VertexFailure("all clients that were waiting for this step have disconnected")
        }
        return nil
    }
}

/// A connection to a client's SSH agent that reports if the client disconnects while the step is still using it.
final class MonitoredAgent: ByteDuplex {
    private let agent: any ByteDuplex
    private let isClosed = Mutex(false)
    private let lost: @Sendable () -> Void

    init(_ agent: any ByteDuplex, lost: @escaping @Sendable () -> Void) {
        self.agent = agent
        self.lost = lost
    }

    func read() async throws -> [UInt8]? { try await watching { try await agent.read() } }
    func write(_ bytes: [UInt8]) async throws { try await watching { try await agent.write(bytes) } }
    func finishWriting() async { await agent.finishWriting() }

    func close() {
        isClosed.withLock { $0 = true }
        agent.close()
    }

    private func watching<Value>(_ body: () async throws -> Value) async throws -> Value {
        do {
            return try await body()
        } catch {
            if !Task.isCancelled, !isClosed.withLock(\.self) { lost() }
            throw error
        }
    }
}

internal import ClusterModel
internal import Interfaces
internal import LLB
internal import OCI
internal import Synchronization

/// The coordinator's part of the recording proxy for one build: its policies, and what its steps have fetched.
final class BuildProxy: Sendable {
    /// Nil before the build has begun and after it has ended.
    let policy = Mutex<SourcePolicyEvaluator?>(nil)
    /// By vertex digest.
    let captures = Mutex<[Digest: ProxyCapture]>([:])

    /// Judges a request of a step as an HTTP source; nil if the build has ended.
    func judge(_ url: String) async throws -> ProxyDecision? {
        try await policy.withLock(\.self)?.judge(proxyRequest: url)
    }
}

/// Serves a step's recording proxy beside the sessions of its clients, of which there may be none.
final class ProxySession: StepSession {
    private let vertex: Digest?
    private let builds: @Sendable () async -> [BuildProxy]

    /// `builds` returns those that share the step; a gateway container has no `vertex`.
    init(vertex: Digest?, builds: @escaping @Sendable () async -> [BuildProxy]) {
        self.vertex = vertex
        self.builds = builds
    }

    /// The first build decides; the others get its result as they would from the cache.
    func judgeProxyRequest(_ url: String) async throws -> ProxyDecision? { try await builds().first?.judge(url) }

    func record(_ capture: ProxyCapture) async {
        guard let vertex else { return }
        for build in await builds() { build.captures.withLock { $0[vertex] = capture } }
    }

    func secret(_ id: String) -> [UInt8]? { nil }
    func credentials(forHost host: String) -> RegistryCredentials? { nil }
    func hasSSHAgent(_ id: String) -> Bool { false }
    func connectSSHAgent(_ id: String) throws -> any ByteDuplex { throw BuildError("there is no SSH agent \(id)") }
}

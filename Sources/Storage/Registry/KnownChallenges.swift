internal import ClusterModel
internal import Synchronization

/// What registries have asked this node for, so that the next build need not wait for the same 401.
///
/// It has no credentials and no tokens. Clients choose the hosts; a forgotten challenge is learned again.
final class KnownChallenges: Sendable {
    /// The requests that get the same challenge.
    struct Key: Hashable {
        let endpoint: RegistryEndpoint
        let scopes: [String]
        let mayUseKeyPairs: Bool
    }

    private static let countMax: Int = 1_024
    /// A repository may become public.
    private static let lifetime: Duration = .seconds(600)

    private let basicHosts: Mutex<BoundedCache<String, Bool>> = Mutex(BoundedCache(capacity: countMax))
    private let answers: Mutex<BoundedCache<Key, (methods: [Authorizer.Method], expires: ContinuousClock.Instant)>> =
        Mutex(BoundedCache(capacity: countMax))

    /// Whether a host has asked for Basic authentication, and so accepts no token in place of a password.
    func usesBasic(_ host: String) -> Bool { basicHosts.withLock { $0[host] != nil } }

    func recordBasic(_ host: String) { basicHosts.withLock { $0[host] = true } }

    /// The methods that can answer the challenge to a request without credentials.
    subscript(key: Key) -> [Authorizer.Method]? {
        get { answers.withLock { $0[key] }.flatMap { $0.expires > .now ? $0.methods : nil } }
        set { answers.withLock { $0[key] = newValue.map { ($0, .now + Self.lifetime) } } }
    }
}

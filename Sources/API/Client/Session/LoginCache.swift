internal import Interfaces
internal import Synchronization
internal import Tasks

/// The answers of credential helpers during one session; a helper can take a second, or ask for a key.
final class LoginCache: Sendable {
    /// As in buildx: some cloud tokens expire after five minutes.
    private static let lifetime: Duration = .seconds(290)

    private typealias Entry = (credentials: RegistryCredentials?, until: ContinuousClock.Instant)

    private let entries: Mutex<[String: Entry]> = Mutex([:])
    private let lock: KeyedLock<String> = KeyedLock()

    func credentials(forHost host: String, in config: DockerConfig) async throws -> RegistryCredentials? {
        let name: String = DockerConfig.host(of: host)
        return try await lock.withLock(name) {
            if let entry = entries.withLock({ $0[name] }), .now < entry.until { return entry.credentials }
            let found: RegistryCredentials? = try await config.credentials(forHost: host)
            entries.withLock { $0[name] = (found, .now + Self.lifetime) }
            return found
        }
    }
}

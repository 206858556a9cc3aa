/// What a step may ask of the client that submitted its build, wherever in the cluster the step runs.
///
/// On the home node this is the client's session itself; on another node it is a proxy over the peer link. Answers are
/// used and forgotten, never stored.
package protocol StepSession: AnyObject, Sendable {
    /// The secret named `id`; nil when the client has none of that name.
    func secret(_ id: String) async throws -> [UInt8]?
    /// User name and password for a registry host; nil for anonymous access.
    func credentials(forHost host: String) async throws -> RegistryCredentials?
    /// A registry token that the client has configured or fetches itself; nil when it provides none.
    func registryToken(for request: RegistryTokenRequest) async throws -> RegistryToken?
    /// Connects to the client's SSH agent named `id` (`default` when the step names none).
    func connectSSHAgent(_ id: String) async throws -> any ByteDuplex
    /// Whether the client exposes an SSH agent of that name.
    func hasSSHAgent(_ id: String) async throws -> Bool
}

extension StepSession {
    /// Provides no tokens.
    package func registryToken(for request: RegistryTokenRequest) async throws -> RegistryToken? { nil }
}

package import Authorization

/// The node's side of `peerbuild config`, `token` and `remove`; Protos/peerbuild/administration.proto describes the messages.
///
/// The description of an error is the message for the client.
package protocol ClusterAdministration: Sendable {
    func listSettings() async throws -> Peerbuild_V1_ListSettingsResponse
    /// `certificate` is that of the author, if the connection has one.
    func applySettings(
        _ request: Peerbuild_V1_ApplySettingsRequest, by author: ClientIdentity, certificate: ClientCertificate?
    ) async throws -> Peerbuild_V1_ApplySettingsResponse
    func createJoinToken(
        _ request: Peerbuild_V1_CreateJoinTokenRequest, by creator: ClientIdentity
    ) async throws -> Peerbuild_V1_CreateJoinTokenResponse
    func listJoinTokens() async throws -> [Peerbuild_V1_JoinToken]
    func revokeJoinToken(_ id: String) async throws -> Peerbuild_V1_JoinToken
    func removeNodes(_ request: Peerbuild_V1_RemoveNodesRequest) async throws -> Peerbuild_V1_RemoveNodesResponse
    /// Returns an address of each live node that may accept the client, preferring those that it knows.
    func clientAddresses(for client: ClientIdentity, known: [String]) async -> [String]
}

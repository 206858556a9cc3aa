internal import Authorization
internal import Bucket
internal import Cluster
internal import ClusterModel
internal import Gossip
internal import HTTP
internal import Interfaces
internal import Login
internal import SwiftProtobuf

/// The cluster's settings and machines, for the client API.
struct NodeAdministration: ClusterAdministration {
    private static let tokenURLsMax: Int = 8

    let settings: SettingsChange
    let tokens: JoinTokens
    let removal: NodeRemoval
    let reports: NodeReports

    private var configuration: NodeConfiguration { settings.service.live.current.configuration }

    func listSettings() async throws -> Peerbuild_V1_ListSettingsResponse { try await settings.list() }

    func applySettings(
        _ request: Peerbuild_V1_ApplySettingsRequest, by author: ClientIdentity, certificate: ClientCertificate?
    ) async throws -> Peerbuild_V1_ApplySettingsResponse {
        try await settings.apply(request, by: author, certificate: certificate)
    }

    func createJoinToken(
        _ request: Peerbuild_V1_CreateJoinTokenRequest, by creator: ClientIdentity
    ) async throws -> Peerbuild_V1_CreateJoinTokenResponse {
        if let url = request.urls.first(where: { HTTPAddress($0)?.scheme != "https" }) {
            throw BuildError("--url: \"\(url)\" must be a URL with https, such as https://builds.example.com:7980")
        }
        // A signer that has just joined may have reported only to other nodes.
        await reports.catchUp()
        let signers: [NodeReports.Entry] = reports.entries.filter {
            $0.member?.metadata.capabilities.contains(.login) ?? (configuration.login.authorityKey != nil)
        }
        guard !signers.isEmpty else {
            throw BuildError(
                "no signer is up, which is a node with the CA's key; start one with --login-ca-key, or form a new cluster with `peerbuild init --signer`"
            )
        }
        let reachable: [NodeReports.Entry] = signers.filter { !$0.content.joinURLs.isEmpty || !request.urls.isEmpty }
        guard let first = reachable.first else {
            throw BuildError(
                "no signer knows a name under which its HTTP port has TLS; start one with --http 0.0.0.0:7980, or name it with --url"
            )
        }
        let urls: [String] =
            request.urls.isEmpty ? (request.reusable ? reachable : [first]).flatMap(\.content.joinURLs) : request.urls
        return try await tokens.create(
            request, creator: ClientIdentity.escaped(creator.name), signer: first.member?.id ?? settings.cluster.selfID,
            urls: Array(urls.prefix(Self.tokenURLsMax)))
    }

    func listJoinTokens() async throws -> [Peerbuild_V1_JoinToken] { try await tokens.list() }

    func revokeJoinToken(_ id: String) async throws -> Peerbuild_V1_JoinToken { try await tokens.revoke(id) }

    func removeNodes(_ request: Peerbuild_V1_RemoveNodesRequest) async throws -> Peerbuild_V1_RemoveNodesResponse {
        var response: Peerbuild_V1_RemoveNodesResponse = try await removal.remove(request)
        response.hasBucket_p = configuration.bucket.url != nil
        await settings.copy?.sync()
        return response
    }

    func clientAddresses(for client: ClientIdentity, known: [String]) async -> [String] {
        reports.clientAddresses(known: known, isUntrusted: configuration.scopes.isUntrusted(client.scope))
    }
}

internal import Authorization
internal import GRPCCore
internal import GRPCTransport
internal import Interfaces
internal import Protos
internal import SwiftProtobuf

/// `peerbuild.v1.Administration`: serves `peerbuild config`, `token` and `remove`, and audits what each has changed.
struct AdministrationService: Peerbuild_V1_Administration.SimpleServiceProtocol {
    /// Nil if the server belongs to no node.
    let administration: (any ClusterAdministration)?
    let authorizer: ClientAuthorizer

    private func calling<Value>(_ body: (any ClusterAdministration) async throws -> Value) async throws -> Value {
        guard let administration else { throw RPCError(code: .unimplemented, message: "this server has no cluster") }
        return try await ClusterService.failing(with: .failedPrecondition) { try await body(administration) }
    }

    func listSettings(
        request: Peerbuild_V1_ListSettingsRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_ListSettingsResponse {
        try await calling { try await $0.listSettings() }
    }

    func applySettings(
        request: Peerbuild_V1_ApplySettingsRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_ApplySettingsResponse {
        let certificate: ClientCertificate? = (context.transportSpecific as? CallerConnection)?.certificate
        let response: Peerbuild_V1_ApplySettingsResponse = try await calling {
            try await $0.applySettings(request, by: context.client, certificate: certificate)
        }
        if response.hasVersion {
            let version: Peerbuild_V1_SettingsVersion = response.version
            try authorizer.audit("applied", in: context, target: "settings:\(version.number):\(version.id.prefix(12))")
        }
        return response
    }

    func createJoinToken(
        request: Peerbuild_V1_CreateJoinTokenRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_CreateJoinTokenResponse {
        let response: Peerbuild_V1_CreateJoinTokenResponse = try await calling {
            try await $0.createJoinToken(request, by: context.client)
        }
        try authorizer.audit("created", in: context, target: "token:\(response.token.id):\(response.token.kind)")
        return response
    }

    func listJoinTokens(
        request: Peerbuild_V1_ListJoinTokensRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_JoinTokenList {
        let tokens: [Peerbuild_V1_JoinToken] = try await calling { try await $0.listJoinTokens() }
        return .with { $0.tokens = tokens }
    }

    func revokeJoinToken(
        request: Peerbuild_V1_RevokeJoinTokenRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_JoinTokenList {
        let token: Peerbuild_V1_JoinToken = try await calling { try await $0.revokeJoinToken(request.id) }
        try authorizer.audit("revoked", in: context, target: "token:\(token.id)")
        return .with { $0.tokens = [token] }
    }

    func removeNodes(
        request: Peerbuild_V1_RemoveNodesRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_RemoveNodesResponse {
        let response: Peerbuild_V1_RemoveNodesResponse = try await calling { try await $0.removeNodes(request) }
        for node in response.removed where !request.dryRun {
            try authorizer.audit("removed", in: context, target: "node:\(node.id):" + ClientIdentity.escaped(node.name))
        }
        return response
    }

    func clientAddresses(
        request: Peerbuild_V1_ClientAddressesRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_ClientAddressesResponse {
        let client: ClientIdentity = try context.client
        // A client that cannot use the addresses gets no denial, which would fill the audit log.
        guard client.role >= .read else { return Peerbuild_V1_ClientAddressesResponse() }
        let addresses: [String] = try await calling { await $0.clientAddresses(for: client, known: request.known) }
        return .with { $0.addresses = addresses }
    }
}

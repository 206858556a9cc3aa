internal import Protos
internal import FoundationEssentials
internal import GRPCCore
internal import LLB
internal import OCI
internal import Interfaces
internal import SwiftProtobuf

/// What a source is now: digests and image configs.
extension GatewayService {
    func resolveSourceMeta(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_ResolveSourceMetaRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_ResolveSourceMetaResponse> {
        let message = request.message
        let policies = try SourcePolicyMessage.policies(message.sourcePolicies)
        return try await serve(request, context) { _, handle in
            let query = try SourceMetaMessage.query(message)
            return SourceMetaMessage.response(try await handle.resolveSource(query, policies: policies))
        }
    }

    func resolveImageConfig(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_ResolveImageConfigRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_ResolveImageConfigResponse> {
        let message = request.message
        let policies = try SourcePolicyMessage.policies(message.sourcePolicies)
        var query = SourceQuery(
            Self.source(of: message), platform: message.hasPlatform ? Platform(message.platform) : nil)
        query.resolveMode = message.resolveMode
        return try await serve(request, context) { [query] _, handle in
            let resolved = try await handle.resolveSource(query, policies: policies)
            guard resolved.source.isImage else {
                throw BuildError(
                    "ref mutated by policy to non-image: \(query.source.identifier) -> \(resolved.source.identifier)")
            }
            return .with {
                $0.digest = resolved.digest?.description ?? ""
                $0.config = Data(resolved.config)
                let identifier = resolved.source.identifier
                $0.ref = identifier.firstRange(of: "://").map { String(identifier[$0.upperBound...]) } ?? identifier
            }
        }
    }

    /// Type 1 is an OCI layout that the session offers, anything else a registry.
    private static func source(of message: Moby_Buildkit_V1_Frontend_ResolveImageConfigRequest) -> Pb_SourceOp {
        .with {
            guard message.resolverType == 1 else {
                $0.identifier = "docker-image://" + message.ref
                return
            }
            $0.identifier = "oci-layout://" + message.ref
            $0.attrs["oci.store"] = message.storeID
            if !message.sessionID.isEmpty { $0.attrs["oci.session"] = message.sessionID }
        }
    }
}

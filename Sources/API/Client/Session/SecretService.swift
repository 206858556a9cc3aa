internal import Foundation
internal import GRPCCore
internal import Protos
internal import SwiftProtobuf

/// Provides the build's secrets to the node that needs them (`Secrets.GetSecret`).
struct SecretService: Moby_Buildkit_Secrets_V1_Secrets.SimpleServiceProtocol {
    private static let bytesMax = SolveOptions.SecretSource.bytesMax

    let secrets: [String: SolveOptions.SecretSource]

    func getSecret(
        request: Moby_Buildkit_Secrets_V1_GetSecretRequest, context: ServerContext
    ) async throws -> Moby_Buildkit_Secrets_V1_GetSecretResponse {
        guard let source = secrets[request.id], let data = Self.read(source) else {
            throw RPCError(code: .notFound, message: "secret \(request.id): not found")
        }
        guard data.count <= Self.bytesMax else {
            throw RPCError(
                code: .invalidArgument,
                message: "secret \(request.id) has more than \(Self.bytesMax) bytes")
        }
        return .with { $0.data = data }
    }

    private static func read(_ source: SolveOptions.SecretSource) -> Data? {
        switch source {
        case .file(let path): FileManager.default.contents(atPath: path)
        case .content(let bytes): Data(bytes)
        case .environment(let name): Data((ProcessInfo.processInfo.environment[name] ?? "").utf8)
        }
    }
}

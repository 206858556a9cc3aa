internal import Foundation
internal import GRPCCore
internal import Protos
internal import SwiftProtobuf

/// Serves a context that was read from standard input (`Upload.Pull`).
struct UploadService: Moby_Upload_V1_Upload.ServiceProtocol {
    private static let chunkBytes = 1 << 20

    /// Bodies by path, such as `/ID`.
    let uploads: [String: [UInt8]]

    func pull(
        request: StreamingServerRequest<Moby_Upload_V1_BytesMessage>, context: ServerContext
    ) async throws -> StreamingServerResponse<Moby_Upload_V1_BytesMessage> {
        let path = request.metadata.values("urlpath").first ?? ""
        guard let body = uploads[path] else {
            throw RPCError(code: .notFound, message: "no upload at \(path)")
        }
        return StreamingServerResponse { writer in
            for start in stride(from: 0, to: body.count, by: Self.chunkBytes) {
                let chunk = Data(body[start..<min(body.count, start + Self.chunkBytes)])
                try await writer.write(.with { $0.data = chunk })
            }
            return [:]
        }
    }
}

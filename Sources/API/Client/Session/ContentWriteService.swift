internal import Foundation
internal import GRPCCore
internal import GRPCProtobuf
internal import OCI
internal import Protos

/// Receives the blobs of a `type=local` cache export (`Content.Write`).
struct ContentWriteService: RegistrableRPCService {
    private typealias Request = Containerd_Services_Content_V1_WriteContentRequest
    private typealias Response = Containerd_Services_Content_V1_WriteContentResponse

    /// The directories that the node may write to, by store id.
    let stores: [String: String]
    let contexts: SentContexts?

    func registerMethods<Transport: ServerTransport>(with router: inout RPCRouter<Transport>) {
        router.registerHandler(
            forMethod: Containerd_Services_Content_V1_Content.Method.Write.descriptor,
            deserializer: ProtobufDeserializer<Request>(), serializer: ProtobufSerializer<Response>()
        ) { request, _ in
            let store = request.metadata.values("buildkit-attachable-store-id").first ?? ""
            guard let directory = stores[store] else {
                throw RPCError(code: .permissionDenied, message: "content store \(store) is not offered for writing")
            }
            contexts?.noteWrite()
            return StreamingServerResponse { writer in
                do {
                    try await receive(request.messages, into: directory, writer)
                } catch let error as CocoaError {
                    throw RPCError(code: .internalError, message: "cannot write to \(directory): \(error)")
                }
                return [:]
            }
        }
    }

    /// Writes one blob to a temporary file, and renames it once its digest is verified.
    private func receive(
        _ messages: RPCAsyncSequence<Request, any Error>, into directory: String, _ writer: RPCWriter<Response>
    ) async throws {
        for folder in ["/blobs/sha256", "/ingest"] {
            try FileManager.default.createDirectory(atPath: directory + folder, withIntermediateDirectories: true)
        }
        let partial = URL(fileURLWithPath: "\(directory)/ingest/\(ClientBuild.randomID())")
        try Data().write(to: partial)
        defer { unlink(partial.path) }
        let file = try FileHandle(forWritingTo: partial)
        var (hasher, size) = (DigestHasher(), Int64(0))
        for try await message in messages {
            guard message.action == .stat || message.offset == size else {
                throw RPCError(code: .outOfRange, message: "write at offset \(message.offset), expected \(size)")
            }
            try file.write(contentsOf: message.data)
            message.data.withUnsafeBytes { hasher.update($0) }
            size += Int64(message.data.count)
            var response = Response()
            response.action = message.action
            response.offset = size
            response.total = message.total
            if message.action == .commit {
                let digest = hasher.finish()
                guard message.expected.isEmpty || message.expected == digest.description else {
                    throw RPCError(
                        code: .failedPrecondition, message: "received \(digest), expected \(message.expected)")
                }
                try file.synchronize()
                guard rename(partial.path, "\(directory)/blobs/sha256/\(digest.hex)") == 0 else {
                    throw RPCError(
                        code: .internalError,
                        message: "cannot write to \(directory): \(String(cString: strerror(errno)))")
                }
                response.digest = digest.description
            }
            try await writer.write(response)
            if message.action == .commit { return }
        }
    }
}

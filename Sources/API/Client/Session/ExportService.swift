internal import FileSync
internal import Foundation
internal import GRPCCore
internal import GRPCTransport
internal import Glibc
internal import Protos
internal import SwiftProtobuf

/// Receives the output of exporters (`FileSend.DiffCopy`).
///
/// The method carries either the bytes of a file or the packets of a directory, depending on the exporter. It is
/// therefore registered with raw messages.
struct ExportService: RegistrableRPCService {
    let exporters: [SolveOptions.Exporter]
    /// The engines of the exporters that load into Docker, by exporter index.
    let engines: [Int: DockerEngine]
    let contexts: SentContexts?

    func registerMethods<Transport: ServerTransport>(with router: inout RPCRouter<Transport>) {
        router.registerHandler(
            forMethod: Moby_Filesync_V1_FileSend.Method.DiffCopy.descriptor, deserializer: RawMessages(),
            serializer: RawMessages()
        ) { request, _ in try response(to: request) }
    }

    private func response(to request: StreamingServerRequest<[UInt8]>) throws -> StreamingServerResponse<[UInt8]> {
        let id = request.metadata.values("buildkit-attachable-exporter-id").first ?? "0"
        guard let index = Int(id), exporters.indices.contains(index) else {
            throw RPCError(code: .notFound, message: "no exporter \(id)")
        }
        if exporters[index].target != .dockerEngine { contexts?.noteWrite() }
        let image = request.metadata.values("exporter-md-containerimage.digest").first
        return StreamingServerResponse { writer in
            do {
                try await receive(request.messages, for: index, image: image, writer)
            } catch let error where !(error is RPCError) {
                throw RPCError(code: .unknown, message: "\(error)")
            }
            return [:]
        }
    }

    private func receive(
        _ messages: RPCAsyncSequence<[UInt8], any Error>, for index: Int, image: String?,
        _ writer: RPCWriter<[UInt8]>
    ) async throws {
        let exporter = exporters[index]
        switch exporter.target {
        case .none, .layout:
            throw RPCError(code: .notFound, message: "exporter \(exporter.type) has no destination on the client")
        case .directory(let path):
            try OutputError.makeDirectory(path)
            let receiver = DirectoryReceiver(
                root: path, merging: exporter.attributes["mode"] != "delete",
                ownership: .fixed(uid: getuid(), gid: getgid()))
            let packets = messages.map { try Fsutil_Types_Packet(serializedBytes: $0) }
            try await receiver.run(packets: packets) { try await writer.write($0.serializedBytes()) }
        case .file(let path):
            if let slash = path.lastIndex(of: "/") { try OutputError.makeDirectory(String(path[..<slash])) }
            try await write(messages, to: AtomicFileOutput(path))
        case .standardOutput: try await write(messages, to: StandardOutput())
        case .dockerEngine:
            guard let engine = engines[index] else { preconditionFailure("exporter \(index) has no engine") }
            try await engine.load(image) { try await write(messages, to: DockerLoad(into: engine)) }
        }
    }

    private func write(_ messages: RPCAsyncSequence<[UInt8], any Error>, to output: some ExportOutput) async throws {
        for try await message in messages {
            try output.write(Moby_Filesync_V1_BytesMessage(serializedBytes: message).data)
        }
        try output.finish()
    }
}

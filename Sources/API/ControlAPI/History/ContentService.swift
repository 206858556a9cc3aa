internal import ClusterModel
internal import Foundation
internal import GRPCCore
internal import GarbageCollection
internal import GoFormats
internal import Interfaces
internal import OCI
internal import Protos
internal import SwiftProtobuf

/// `containerd.services.content.v1.Content`: read-only access to the blobs of visible history records.
///
/// The node's other blobs are not served, because registry images require authorisation.
struct ContentService: Containerd_Services_Content_V1_Content.SimpleServiceProtocol {
    /// The number of blobs per message of a list.
    private static let listBatchSize = 100

    let history: any BuildHistory

    func info(
        request: Containerd_Services_Content_V1_InfoRequest, context: ServerContext
    ) async throws -> Containerd_Services_Content_V1_InfoResponse {
        let digest = try Self.digest(request.digest)
        let size = try await size(of: digest, for: context.viewer)
        return .with { $0.info = Self.info(HistoryBlob(digest: digest, size: size), created: nil) }
    }

    func list(
        request: Containerd_Services_Content_V1_ListContentRequest,
        response: RPCWriter<Containerd_Services_Content_V1_ListContentResponse>, context: ServerContext
    ) async throws {
        let filter = try RPCError.validatingFilter { try ContainerdFilter(request.filters) }
        try RPCError.validatingFilter { try filter.requireFields(in: ["digest", "size"]) }
        let history = VisibleHistory(history, to: try context.viewer)
        var seen: Set<Digest> = []
        var infos: [Containerd_Services_Content_V1_Info] = []
        let references = await history.outlines(noOlderThan: .zero).filter { !$0.isDeleted }.map(\.reference)
        for entry in await history.entries(of: references) where !entry.isDeleted {
            for blob in entry.blobs where seen.insert(blob.digest).inserted {
                guard filter.matches({ $0 == "digest" ? "\(blob.digest)" : "\(blob.size)" }) else { continue }
                infos.append(Self.info(blob, created: entry.completed))
            }
        }
        for start in stride(from: 0, to: infos.count, by: Self.listBatchSize) {
            try await response.write(
                .with { $0.info = Array(infos[start..<min(infos.count, start + Self.listBatchSize)]) })
        }
    }

    func read(
        request: Containerd_Services_Content_V1_ReadContentRequest,
        response: RPCWriter<Containerd_Services_Content_V1_ReadContentResponse>, context: ServerContext
    ) async throws {
        let digest = try Self.digest(request.digest)
        let size = try await size(of: digest, for: context.viewer)
        var offset = max(0, request.offset)
        guard offset <= size else {
            throw RPCError(code: .outOfRange, message: "read past object length \(size) bytes")
        }
        let end = request.size > 0 && request.size < size - offset ? offset + request.size : size
        while offset < end {
            let count = Int(min(Int64(history.readBytesMax), end - offset))
            let bytes = try await ErrorStatus.translated { [offset] in
                try await history.read(digest, from: offset, count: count)
            }
            guard !bytes.isEmpty else { throw RPCError(code: .dataLoss, message: "content \(digest) ends early") }
            try await response.write(
                .with {
                    $0.offset = offset
                    $0.data = Data(bytes)
                })
            offset += Int64(bytes.count)
        }
    }

    func listStatuses(
        request: Containerd_Services_Content_V1_ListStatusesRequest, context: ServerContext
    ) async throws -> Containerd_Services_Content_V1_ListStatusesResponse { .init() }

    func status(
        request: Containerd_Services_Content_V1_StatusRequest, context: ServerContext
    ) async throws -> Containerd_Services_Content_V1_StatusResponse {
        throw RPCError(code: .notFound, message: "nothing is being written as \(request.ref): not found")
    }

    // MARK: Writes

    func update(
        request: Containerd_Services_Content_V1_UpdateRequest, context: ServerContext
    ) async throws -> Containerd_Services_Content_V1_UpdateResponse { throw Self.readOnly }

    func delete(
        request: Containerd_Services_Content_V1_DeleteContentRequest, context: ServerContext
    ) async throws -> Google_Protobuf_Empty { throw Self.readOnly }

    func write(
        request: RPCAsyncSequence<Containerd_Services_Content_V1_WriteContentRequest, any Error>,
        response: RPCWriter<Containerd_Services_Content_V1_WriteContentResponse>, context: ServerContext
    ) async throws { throw Self.readOnly }

    func abort(
        request: Containerd_Services_Content_V1_AbortRequest, context: ServerContext
    ) async throws -> Google_Protobuf_Empty { throw Self.readOnly }

    private static var readOnly: RPCError {
        RPCError(code: .unknown, message: "read-only content store; blobs are deleted with their build records")
    }

    // MARK: Conversions

    private static func digest(_ text: String) throws(RPCError) -> Digest {
        guard let digest = Digest(text) else {
            throw RPCError(code: .invalidArgument, message: "\"\(text)\" failed validation: no sha256 digest")
        }
        return digest
    }

    private func size(of digest: Digest, for viewer: BuildViewer) async throws(RPCError) -> Int64 {
        let history = VisibleHistory(history, to: viewer)
        guard let size = try await ErrorStatus.translated({ try await history.size(of: digest) }) else {
            throw RPCError(code: .notFound, message: "content \(digest): not found")
        }
        return size
    }

    private static func info(_ blob: HistoryBlob, created: Int64?) -> Containerd_Services_Content_V1_Info {
        .with {
            $0.digest = blob.digest.description
            $0.size = blob.size
            if let created {
                $0.createdAt = StatusMessage.timestamp(created)
                $0.updatedAt = $0.createdAt
            }
        }
    }
}

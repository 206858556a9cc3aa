internal import FoundationEssentials
internal import GRPCCore
internal import GRPCTransport
internal import Interfaces
internal import OCI
internal import Protos
internal import SwiftProtobuf
internal import Synchronization

/// One of a client's content stores, accessed through its session.
struct TunneledContentStore: SessionContentStore {
    private typealias Content = Containerd_Services_Content_V1_Content
    private typealias WriteCall = DuplexCall<
        Containerd_Services_Content_V1_WriteContentRequest, Containerd_Services_Content_V1_WriteContentResponse
    >

    /// The largest chunk of a blob per message.
    private static let pieceBytesMax = 1 << 20
    /// The most chunks in flight without an acknowledgement.
    private static let unacknowledgedMax = 4

    let store: String
    let session: TunneledSession

    private var metadata: Metadata { ["buildkit-attachable-store-id": .string(store)] }

    func size(of digest: Digest) async throws -> Int64? {
        try await session.translatingErrors(returning: nil, for: [.notFound]) {
            let answer: Containerd_Services_Content_V1_InfoResponse = try await session.call(
                Content.Method.Info.descriptor,
                Containerd_Services_Content_V1_InfoRequest.with { $0.digest = digest.description }, metadata: metadata)
            guard answer.info.size >= 0 else {
                throw SessionError.invalidResponse(method: "Content/Info", reason: "size \(answer.info.size)")
            }
            return answer.info.size
        }
    }

    func read(
        _ digest: Digest, from offset: Int64, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void
    ) async throws {
        let request = Containerd_Services_Content_V1_ReadContentRequest.with {
            $0.digest = digest.description
            $0.offset = offset
        }
        let timeout = TunneledSession.filesTimeout
        let timedOut = SessionError.timedOut("the blob \(digest)", after: timeout)
        try await session.translatingErrors {
            try await withIdleTimeout(timeout, orThrow: timedOut) { recordActivity in
                let client = Content.Client(wrapping: session.client)
                try await client.read(request, metadata: metadata, options: session.callOptions) { response in
                    for try await message in response.messages {
                        recordActivity()
                        try await piece(Array(message.data))
                        recordActivity()
                    }
                }
            }
        }
    }

    func write(
        _ digest: Digest, size: Int64, name: String, _ body: @escaping @Sendable (any ByteSink) async throws -> Void
    ) async throws {
        // The client may already have the blob.
        try await session.translatingErrors(returning: (), for: [.alreadyExists]) {
            try await WriteCall.run(
                Content.Method.Write.descriptor, on: session, metadata: metadata, needsStatus: false
            ) { call in
                try await send(digest, size: size, name: name, body, over: call)
            }
        }
    }

    /// Announces the blob, writes it and waits until the client has committed it.
    private func send(
        _ digest: Digest, size: Int64, name: String, _ body: @Sendable (any ByteSink) async throws -> Void,
        over call: WriteCall
    ) async throws {
        let announcement = Containerd_Services_Content_V1_WriteContentRequest.with {
            $0.action = .stat
            $0.ref = name
            $0.total = size
            $0.expected = digest.description
        }
        try await call.send(announcement)
        try await Self.expectResponse(call)
        let progress = Mutex((bytes: Int64(0), pieces: 0))
        try await body(
            ChunkingSink(pieceBytesMax: Self.pieceBytesMax) { piece in
                let sent = progress.withLock { $0 }
                // Once the window is full, each piece waits for one acknowledgement.
                if sent.pieces >= Self.unacknowledgedMax { try await Self.expectResponse(call) }
                try await call.send(
                    .with {
                        $0.action = .write
                        $0.ref = name
                        $0.total = size
                        $0.offset = sent.bytes
                        $0.data = Data(piece)
                    })
                progress.withLock { $0 = (sent.bytes + Int64(piece.count), sent.pieces + 1) }
            })
        let written = progress.withLock { $0.bytes }
        guard written == size else {
            throw SessionError.invalidResponse(
                method: "Content/Write", reason: "\(digest) has \(written) bytes instead of \(size)")
        }
        var commit = announcement
        commit.action = .commit
        commit.offset = size
        try await call.send(commit)
        while try await Self.expectResponse(call).action != .commit {}
    }

    @discardableResult
    private static func expectResponse(
        _ call: WriteCall
    ) async throws -> Containerd_Services_Content_V1_WriteContentResponse {
        guard let answer = try await call.receive() else {
            throw SessionError.invalidResponse(
                method: "Content/Write", reason: "it ended before the blob was committed")
        }
        return answer
    }
}

extension TunneledSession {
    func contentStore(_ store: String) -> any SessionContentStore {
        TunneledContentStore(store: store, session: self)
    }
}

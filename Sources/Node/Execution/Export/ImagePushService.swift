internal import Cluster
internal import ClusterCache
package import ClusterModel
internal import Exporters
internal import Foundation
package import Interfaces
internal import OCI
internal import Solver
internal import SwiftProtobuf
internal import Telemetry

/// Both sides of "export": a home node has a result pushed by the node that holds it.
package struct ImagePushService: Sendable {
    private static let itemsMax = 64
    /// Progress that may wait for a slow home node; older progress is dropped, as newer replaces it.
    private static let eventsMax = 256

    /// Exports to a client of another home node.
    package typealias ClientExport =
        @Sendable (ImagePush.Request, any ClientSession, @escaping OperationContext.Progress) async throws
        -> (response: [String: String], moved: MovedBytes)

    package let push: ImagePush
    let dialer: any PeerDialer
    let trees: (any TreeSender)?
    /// Set where the service is served.
    package var exportToClient: ClientExport?

    /// Exports for the home node that opened the stream, and stops when that ends it.
    package func serve(_ stream: any PeerStream) async throws {
        let message = try await stream.receive(Peerbuild_Peer_V1_ExportRequest.self)
        try await BuildScope.joining(message.build.id, traceparent: message.traceparent) {
            try await serve(try Self.request(message, dialer), on: stream)
        }
    }

    private func serve(_ request: ImagePush.Request, on stream: any PeerStream) async throws {
        let (events, continuation) = AsyncStream.makeStream(
            of: Peerbuild_Peer_V1_ExportEvent.self, bufferingPolicy: .bufferingNewest(Self.eventsMax))
        try await withThrowingTaskGroup(of: Peerbuild_Peer_V1_ExportEvent?.self) { group in
            group.addTask {
                defer { continuation.finish() }
                return await result(of: request) { status in
                    continuation.yield(.with { $0.progress = PeerMessage.progress(status) })
                }
            }
            group.addTask {
                for await event in events { try await stream.send(event) }
                return nil
            }
            group.addTask {
                while try await stream.receive() != nil {}
                throw CancellationError()
            }
            // The export and the sender of its progress; the third waits for the home node's word.
            var last: Peerbuild_Peer_V1_ExportEvent?
            for _ in 0..<2 {
                if let event = try await group.next(), let event { last = event }
            }
            if let last { try await stream.send(last) }
            await stream.finish()
            group.cancelAll()
        }
    }

    private func result(
        of request: ImagePush.Request, progress: @escaping OperationContext.Progress
    ) async -> Peerbuild_Peer_V1_ExportEvent {
        do {
            let outcome = try await Span.around("export from a holder") { try await export(request, progress) }
            return .with {
                $0.done.response = outcome.response
                PeerMessage.set(outcome.moved, in: &$0.done)
            }
        } catch {
            return .with { $0.failed = PeerMessage.failure(VertexFailure("\(error)", blame: FailureCause(of: error))) }
        }
    }

    private func export(
        _ request: ImagePush.Request, _ progress: @escaping OperationContext.Progress
    ) async throws -> (response: [String: String], moved: MovedBytes) {
        for draft in request.items.flatMap(\.statements) {
            guard try await push.fetcher.fetchBlob(draft.predicate, first: request.coordinator) else {
                throw PeerCallError.malformed("a statement \(draft.predicate.digest) that no node has")
            }
        }
        if request.exporter == "image" { return try await push.run(request, progress: progress) }
        guard let exportToClient, let trees, let coordinator = request.coordinator else {
            throw PeerCallError.malformed("an export of type \(request.exporter), which this node does not send")
        }
        let client = RemoteClient(build: request.build.id, coordinator: coordinator, dialer: dialer, trees: trees)
        return try await exportToClient(request, client, progress)
    }

    private static func request(
        _ message: Peerbuild_Peer_V1_ExportRequest, _ dialer: any PeerDialer
    ) throws -> ImagePush.Request {
        guard message.items.count <= itemsMax else { throw PeerCallError.malformed("\(message.items.count) images") }
        let metadata = message.metadata.mapValues { [UInt8]($0) }
        let platforms = try ResultPlatforms(metadata).entries
        let items = try message.items.map { item in
            ImagePush.Item(
                id: item.platform,
                platform: platforms.first { $0.id == item.platform }?.platform ?? Platform(item.platform) ?? .host,
                tree: try PeerMessage.input(item.tree),
                config: item.config.isEmpty ? nil : [UInt8](item.config),
                baseConfig: item.baseConfig.isEmpty ? nil : [UInt8](item.baseConfig),
                statements: try PeerMessage.statements(item.statements))
        }
        let session =
            message.hasSession_p
            ? RemoteSession(requester: .build(BuildID(message.build.id)), coordinator: PeerID(rawValue: message.coordinator), dialer: dialer) : nil
        var request = ImagePush.Request(
            build: PeerMessage.identity(message.build), items: items, attributes: message.attributes,
            metadata: metadata, isMultiPlatform: message.platforms, session: session)
        request.coordinator = PeerID(rawValue: message.coordinator)
        if !message.exporter.isEmpty { request.exporter = message.exporter }
        request.index = Int(message.index)
        return request
    }

    /// Asks a peer to push, or to send to the client.
    ///
    /// A failure of the export itself is a `BuildError`; any other error means that the peer is lost, or cannot do it.
    package func push(
        _ request: ImagePush.Request, at peer: PeerID, progress: @escaping OperationContext.Progress
    ) async throws -> (response: [String: String], moved: MovedBytes) {
        // A node that does not know statements would leave them out.
        let isAttested = request.items.contains { !$0.statements.isEmpty }
        let stream = try await dialer.open(isAttested ? .attestedExport : .export, to: peer)
        return try await withTaskCancellationHandler {
            defer { stream.reset() }
            try await stream.send(message(request))
            while true {
                switch try await stream.receive(Peerbuild_Peer_V1_ExportEvent.self).event {
                case .progress(let status): progress(PeerMessage.progress(status))
                case .done(let done): return (done.response, PeerMessage.moved(done))
                case .failed(let failure) where failure.blame == FailureCause.work.code: throw BuildError(failure.message)
                case .failed(let failure): throw PeerMessage.failure(failure)
                case nil: throw PeerCallError.malformed("an answer of an unknown kind")
                }
            }
        } onCancel: {
            stream.reset()
        }
    }

    private func message(_ request: ImagePush.Request) -> Peerbuild_Peer_V1_ExportRequest {
        .with {
            $0.build = PeerMessage.identity(request.build)
            $0.traceparent = BuildScope.traceparent
            $0.coordinator = dialer.selfID.rawValue
            $0.hasSession_p = request.session != nil
            $0.attributes = request.attributes
            $0.metadata = request.metadata.mapValues { Data($0) }
            if request.exporter != "image" { $0.exporter = request.exporter }
            $0.index = UInt32(clamping: request.index)
            $0.platforms = request.isMultiPlatform
            $0.items = request.items.map { item in
                .with {
                    $0.platform = item.id
                    $0.tree = PeerMessage.input(item.tree)
                    $0.config = Data(item.config ?? [])
                    $0.baseConfig = Data(item.baseConfig ?? [])
                    $0.statements = item.statements.map(PeerMessage.statement)
                }
            }
        }
    }
}

extension PeerMessage {
    /// Statements about one tree.
    private static let statementsMax = 1_024
    private static let subjectsMax = 65_536

    static func statement(_ draft: StatementDraft) -> Peerbuild_Peer_V1_ExportRequest.Statement {
        .with {
            $0.name = draft.name
            $0.predicateType = draft.predicateType
            $0.predicate = Data(draft.predicate.digest.bytes)
            $0.size = draft.predicate.size
            $0.inlineOnly = draft.isInlineOnly
            $0.coreSbom = draft.isCoreSBOM
            $0.subjects = draft.subjects.map { subject in
                .with {
                    switch subject {
                    case .exported(let name): ($0.name, $0.exported) = (name, true)
                    case .named(let name, let digests): ($0.name, $0.digests) = (name, digests)
                    }
                }
            }
        }
    }

    static func statements(
        _ messages: [Peerbuild_Peer_V1_ExportRequest.Statement]
    ) throws(PeerCallError) -> [StatementDraft] {
        guard messages.count <= statementsMax, messages.allSatisfy({ $0.subjects.count <= subjectsMax }) else {
            throw .malformed("\(messages.count) statements about a tree")
        }
        var drafts: [StatementDraft] = []
        for message in messages {
            let predicate = Descriptor(
                mediaType: "application/json", digest: try digest(message.predicate), size: message.size)
            drafts.append(
                StatementDraft(
                    name: message.name, predicateType: message.predicateType, predicate: predicate,
                    subjects: message.subjects.map {
                        $0.exported ? .exported(name: $0.name) : .named($0.name, digests: $0.digests)
                    }, isInlineOnly: message.inlineOnly, isCoreSBOM: message.coreSbom))
        }
        return drafts
    }
}

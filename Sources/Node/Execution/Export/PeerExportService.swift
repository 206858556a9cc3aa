package import Cluster
internal import ClusterCache
package import ClusterModel
internal import Exporters
internal import Foundation
package import Interfaces
internal import OCI
internal import Solver
internal import SwiftProtobuf

/// Has a result exported by the node that holds it, through the `export` service.
package struct PeerExportService: Sendable {
    private static let itemsMax = 64

    package let runner: ExportRunner
    let dialer: any PeerDialer
    let trees: (any TreeSender)?

    /// `trees` sends directories to the clients of other coordinators; it is nil if the node has no client API.
    package init(runner: ExportRunner, dialer: any PeerDialer, trees: (any TreeSender)?) {
        self.runner = runner
        self.dialer = dialer
        self.trees = trees
    }

    func serve(_ message: Peerbuild_Peer_V1_ExportRequest, on stream: any PeerStream) async throws {
        let request = try request(message)
        try await stream.respond(for: message.build.id, span: "export from a holder") { progress in
            let outcome = try await runner.fetcher.charging(request.build.scope) {
                try await export(request, for: PeerID(rawValue: message.coordinator), progress)
            }
            var done = Peerbuild_Peer_V1_ExportEvent.Done()
            done.response = outcome.response
            PeerMessage.set(outcome.moved, in: &done)
            return .done(done)
        }
    }

    private func export(
        _ request: ExportRunner.Request, for coordinator: PeerID, _ progress: @escaping OperationContext.Progress
    ) async throws -> (response: [String: String], moved: TransferredBytes) {
        for draft in request.input.items.flatMap(\.statements) {
            guard try await runner.fetcher.blobs.fetchFromPeers(draft.predicate, holders: [coordinator]) else {
                throw PeerCallError.malformed("a statement \(draft.predicate.digest) that no node has")
            }
        }
        var request = request
        if request.exporter.destination(request.input.attributes) != .registry {
            guard let trees else {
                throw PeerCallError.malformed("an export of type \(request.exporter.type), which this node cannot send")
            }
            request.session = RemoteClient(
                build: request.build.id, coordinator: coordinator, dialer: dialer, trees: trees)
        }
        return try await TransferStats.counting { try await runner.run(request, progress: progress) }
    }

    private func request(_ message: Peerbuild_Peer_V1_ExportRequest) throws -> ExportRunner.Request {
        guard message.items.count <= Self.itemsMax else {
            throw PeerCallError.malformed("\(message.items.count) images")
        }
        guard let exporter = ExporterRegistry.exporter(for: ExporterType(message.exporter)) else {
            throw PeerCallError.malformed("an export of the unknown type \(message.exporter)")
        }
        let metadata = message.metadata.mapValues { [UInt8]($0) }
        let platforms = try ResultPlatforms(metadata).entries
        let items = try message.items.map { item in
            let tree = try PeerMessage.input(item.tree)
            return ExportInput.Item(
                id: item.platform,
                platform: platforms.first { $0.id == item.platform }?.platform ?? Platform(item.platform) ?? .host,
                chain: tree.chain, holders: tree.holders,
                config: item.config.isEmpty ? nil : [UInt8](item.config),
                baseConfig: item.baseConfig.isEmpty ? nil : [UInt8](item.baseConfig),
                statements: try PeerMessage.statements(item.statements))
        }
        let session =
            message.hasSession_p
            ? RemoteSession(
                requester: .build(BuildID(message.build.id)), coordinator: PeerID(rawValue: message.coordinator),
                dialer: dialer) : nil
        var input = ExportInput(
            items: items, metadata: metadata, attributes: message.attributes, isMultiPlatform: message.platforms)
        input.saving = try PeerMessage.saving(message.saving)
        input.delta.revocations = message.deltaRevocations
        input.delta.ignoresCache = message.deltaIgnoresCache
        return ExportRunner.Request(
            build: try PeerMessage.identity(message.build), exporter: exporter, index: Int(message.index), input: input,
            session: session)
    }

    /// Asks a peer to export a result to a registry or to the client.
    ///
    /// A failure of the export itself is a `BuildError`; any other error means that the peer is unreachable or unable.
    package func export(
        _ request: ExportRunner.Request, at peer: PeerID, progress: @escaping OperationContext.Progress
    ) async throws -> (response: [String: String], moved: TransferredBytes) {
        guard case .done(let done) = try await dialer.export(.export(message(request)), at: peer, progress: progress)
        else { throw PeerCallError.malformed("a response of an unknown type") }
        return (done.response, PeerMessage.moved(done))
    }

    private func message(_ request: ExportRunner.Request) -> Peerbuild_Peer_V1_ExportRequest {
        .with {
            $0.build = PeerMessage.identity(request.build)
            $0.coordinator = dialer.selfID.rawValue
            $0.hasSession_p = request.session != nil
            $0.attributes = request.input.attributes
            $0.metadata = request.input.metadata.mapValues { Data($0) }
            $0.exporter = request.exporter.type.description
            $0.index = UInt32(clamping: request.index)
            $0.platforms = request.input.isMultiPlatform
            $0.saving = PeerMessage.saving(request.input.saving)
            $0.deltaRevocations = request.input.delta.revocations
            $0.deltaIgnoresCache = request.input.delta.ignoresCache
            $0.items = request.input.items.map { item in
                .with {
                    $0.platform = item.id
                    $0.tree = PeerMessage.input(Assignment.Input(chain: item.chain, holders: item.holders))
                    $0.config = Data(item.config ?? [])
                    $0.baseConfig = Data(item.baseConfig ?? [])
                    $0.statements = item.statements.map(PeerMessage.statement)
                }
            }
        }
    }
}

extension PeerMessage {
    /// The maximum number of attestation statements per platform.
    private static let statementsMax = 1_024
    private static let subjectsMax = 65_536

    static func saving(_ saving: ExportInput.Saving) -> Peerbuild_Peer_V1_ExportRequest.Saving {
        .with {
            $0.ownHosts = saving.ownHosts
            $0.withoutSecret = !saving.isSecret
            $0.privateImages = saving.privateImages.map(\.description)
            $0.origins = Data(saving.origins)
        }
    }

    static func saving(_ message: Peerbuild_Peer_V1_ExportRequest.Saving) throws -> ExportInput.Saving {
        var saving = ExportInput.Saving()
        saving.ownHosts = message.ownHosts
        saving.isSecret = !message.withoutSecret
        saving.privateImages = try message.privateImages.map { try Reference(parsing: $0) }
        saving.origins = Array(message.origins)
        return saving
    }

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
                    case .exported(let name):
                        $0.name = name
                        $0.exported = true
                    case .named(let name, let digests):
                        $0.name = name
                        $0.digests = digests
                    }
                }
            }
        }
    }

    static func statements(
        _ messages: [Peerbuild_Peer_V1_ExportRequest.Statement]
    ) throws(PeerCallError) -> [StatementDraft] {
        guard messages.count <= statementsMax, messages.allSatisfy({ $0.subjects.count <= subjectsMax }) else {
            throw .malformed("\(messages.count) attestation statements for one platform")
        }
        return try messages.map { message throws(PeerCallError) in
            let predicate = Descriptor(
                mediaType: "application/json", digest: try digest(message.predicate), size: message.size)
            return StatementDraft(
                name: message.name, predicateType: message.predicateType, predicate: predicate,
                subjects: message.subjects.map {
                    $0.exported ? .exported(name: $0.name) : .named($0.name, digests: $0.digests)
                }, isInlineOnly: message.inlineOnly, isCoreSBOM: message.coreSbom)
        }
    }
}

internal import ClusterModel
internal import ControlAPI
internal import Coordinator
internal import Daemon
internal import Foundation
internal import GRPCCore
internal import GRPCTransport
internal import HTTP
internal import History
internal import Interfaces
internal import LLB
internal import OCI
internal import Protos
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks
internal import Transfer
internal import Worker

/// A node in this process, which receives the calls of a `ClientInput` at its socket.
final class FuzzedNode: Sendable {
    private static let running = Mutex<FuzzedNode?>(nil)
    private static let control = "moby.buildkit.v1.Control"
    private static let gateway = "moby.buildkit.v1.frontend.LLBBridge"
    /// The calls that are made while the build runs.
    private static let duringBuild: [String: (service: String, request: any Message.Type)] = [
        "Prune": (control, Moby_Buildkit_V1_PruneRequest.self),
        "DiskUsage": (control, Moby_Buildkit_V1_DiskUsageRequest.self),
        "ListWorkers": (control, Moby_Buildkit_V1_ListWorkersRequest.self),
        "ListenBuildHistory": (control, Moby_Buildkit_V1_BuildHistoryRequest.self),
        "Solve": (gateway, Moby_Buildkit_V1_Frontend_SolveRequest.self),
        "ReadFile": (gateway, Moby_Buildkit_V1_Frontend_ReadFileRequest.self),
        "ReadDir": (gateway, Moby_Buildkit_V1_Frontend_ReadDirRequest.self),
        "StatFile": (gateway, Moby_Buildkit_V1_Frontend_StatFileRequest.self),
        "ResolveSourceMeta": (gateway, Moby_Buildkit_V1_Frontend_ResolveSourceMetaRequest.self),
        "NewContainer": (gateway, Moby_Buildkit_V1_Frontend_NewContainerRequest.self),
        "ExecProcess": (gateway, Moby_Buildkit_V1_Frontend_ExecMessage.self),
        "ReadFileContainer": (gateway, Moby_Buildkit_V1_Frontend_ReadFileRequest.self),
        "ReadDirContainer": (gateway, Moby_Buildkit_V1_Frontend_ReadDirRequest.self),
        "Warn": (gateway, Moby_Buildkit_V1_Frontend_WarnRequest.self),
        "Return": (gateway, Moby_Buildkit_V1_Frontend_ReturnRequest.self),
    ]
    /// The calls of `peerbuild.v1`, which are made when the build has a record and has saved its image.
    private static let afterBuild: [String: any Message.Type] = [
        "Builds.Why": Peerbuild_V1_WhyRequest.self,
        "Builds.Repeats": Peerbuild_V1_RepeatsRequest.self,
        "Builds.Diff": Peerbuild_V1_DiffRequest.self,
        "Builds.Waste": Peerbuild_V1_WasteRequest.self,
        "Builds.Revoke": Peerbuild_V1_RevokeRequest.self,
        "Cluster.Status": Peerbuild_V1_StatusRequest.self,
        "Cluster.Explain": Peerbuild_V1_ExplainRequest.self,
        "Cluster.IssueToken": Peerbuild_V1_IssueTokenRequest.self,
        "Cluster.DiskUsage": Peerbuild_V1_ClusterUsageRequest.self,
        "Cluster.Prune": Peerbuild_V1_ClusterPruneRequest.self,
        "Images.List": Peerbuild_V1_ListImagesRequest.self,
        "Images.Inspect": Peerbuild_V1_InspectImageRequest.self,
        "Images.Remove": Peerbuild_V1_RemoveImagesRequest.self,
    ]

    private struct Call: Sendable {
        let service: String
        let method: String
        var messages: [any Message]
    }

    private let backend: Backend
    private let client: GRPCClient<HTTP2ClientTransport>
    private let builds = Atomic(0)

    /// Returns the node, which the first call starts in `root`.
    static func shared(in root: String) async throws -> FuzzedNode {
        if let node = running.withLock({ $0 }) { return node }
        let node = try await FuzzedNode(root: root)
        running.withLock { $0 = node }
        return node
    }

    /// Stops the node if it was started, which removes its cgroup.
    static func stop() {
        guard let node = running.withLock({ $0.take() })?.backend.node else { return }
        _ = FuzzTarget.outcome { await node.stop(leaving: false) }
    }

    private init(root: String) async throws {
        var settings = NodeConfiguration()
        settings.root = root
        settings.worker.networkMode = .none
        settings.httpLimits.retryTimeout = .zero
        settings.history.age = .zero
        let node = try await Node(settings, logger: FuzzTargets.logger)
        backend = Backend(node)
        let server = try APIServer(
            addresses: [APIAddress("unix://\(root)/socket")], tls: nil, backend: backend,
            history: node.history, cluster: node, images: node.images, logger: FuzzTargets.logger)
        let socket = try await Socket.connect(path: root + "/socket", within: .seconds(600), on: SocketPoller())
        client = GRPCClient(transport: HTTP2ClientTransport(socket, tls: nil, authority: "localhost"))
        Task { try await node.run() }
        Task { try await server.run() }
        Task { [client] in try await client.runConnections() }
    }

    /// Starts a build with the first call, `Build` or `DryRun`, and makes the others while it runs or after it.
    ///
    /// `REF` stands for the build's reference. Throws the first error of a call.
    func serve(_ bytes: [UInt8]) async throws {
        let input = try ClientInput(bytes)
        let reference = "build\(builds.add(1, ordering: .relaxed).newValue)"
        var build = try Moby_Buildkit_V1_SolveRequest(textFormatString: input.calls.first?.text ?? "")
        build.ref = reference
        let (calls, laterCalls) = try Self.calls(of: input, reference: reference)
        if calls.isEmpty { build.definition = input.definition }
        var headers: Metadata = ["buildkit-controlapi-buildid": .string(reference)]
        if input.calls.first?.kind == "DryRun" { headers.addString("1", forKey: DryRunReport.header) }
        let begun = Promise<Void>()
        backend.next.withLock { $0 = (input, begun) }
        let solving = Task { [build, headers] in
            defer { begun.fulfil(()) }
            return await send(Call(service: Self.control, method: "Solve", messages: [build]), headers)
        }
        try await begun.value
        var errors: [(any Error)?] = []
        for call in calls { errors.append(await send(call, headers)) }
        if !calls.isEmpty {
            _ = await send(Call(service: Self.gateway, method: "Return", messages: [Google_Protobuf_Empty()]), headers)
        }
        errors.append(await solving.value)
        for call in laterCalls { errors.append(await send(call, headers)) }
        for case let error? in errors { throw error }
    }

    /// Parses the calls after the first; consecutive `ExecProcess` lines are the messages of one stream.
    private static func calls(of input: ClientInput, reference: String) throws -> (during: [Call], after: [Call]) {
        var during: [Call] = []
        var after: [Call] = []
        for (kind, line) in input.calls.dropFirst() {
            // Without EarlyExit, that call never ends.
            let text = line.replacing("REF", with: reference) + (kind == "ListenBuildHistory" ? " EarlyExit:true" : "")
            if let type = afterBuild[kind] {
                let names = kind.components(separatedBy: ".")
                let request = try type.init(textFormatString: text)
                after.append(Call(service: "peerbuild.v1." + names[0], method: names[1], messages: [request]))
                continue
            }
            guard let (service, type) = duringBuild[kind] else { throw FuzzTargets.Refused() }
            var request = try type.init(textFormatString: text)
            if var solve = request as? Moby_Buildkit_V1_Frontend_SolveRequest {
                solve.definition = input.definition
                request = solve
            }
            if kind == "ExecProcess", during.last?.method == kind {
                during[during.count - 1].messages.append(request)
            } else {
                during.append(Call(service: service, method: kind, messages: [request]))
            }
        }
        return (during, after)
    }

    private func send(_ call: Call, _ headers: Metadata) async -> (any Error)? {
        do {
            try await client.bidirectionalStreaming(
                request: StreamingClientRequest(of: [UInt8].self, metadata: headers) { writer in
                    for message in call.messages { try await writer.write(message.serializedBytes()) }
                },
                descriptor: MethodDescriptor(fullyQualifiedService: call.service, method: call.method),
                serializer: RawMessages(), deserializer: RawMessages(), options: .defaults
            ) { for try await _ in $0.messages {} }
            return nil
        } catch {
            return error
        }
    }

    /// Gives each build its input as the session, and a constraint that keeps programs from running.
    private final class Backend: BuildBackend {
        let node: Node
        let next = Mutex<(input: ClientInput, begun: Promise<Void>)?>(nil)
        var worker: WorkerDescription { node.builds.worker }
        var shares: NodeShares { node.builds.shares }

        init(_ node: Node) { self.node = node }

        func beginBuild(_ request: BuildRequest) async throws -> any BuildHandle {
            let next = next.withLock { $0.take() }
            next?.begun.fulfil(())
            var request = request
            request.session = next?.input
            request.findSession = { _ in next?.input }
            request.attributes["peerbuild.constraint", default: ""] += ",runs=programs"
            return try await node.builds.beginBuild(request)
        }

        func isPublic(_ image: Reference, in scope: CacheScope) async -> Bool {
            await node.builds.isPublic(image, in: scope)
        }

        func manifest(of layer: Digest, from holders: [PeerID]) async -> LayerManifest? {
            await node.builds.manifest(of: layer, from: holders)
        }
        func revoke(_ selection: ResultSelection) -> (generation: Int64, failure: String?) { (0, nil) }
    }
}

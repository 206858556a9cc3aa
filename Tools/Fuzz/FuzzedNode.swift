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
internal import Protos
internal import Sodium
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks
internal import Worker

/// A node in this process, which receives the calls of a `ClientInput` at its socket.
final class FuzzedNode: Sendable {
    private static let running = Mutex<FuzzedNode?>(nil)
    private static let control = "moby.buildkit.v1.Control"
    private static let gateway = "moby.buildkit.v1.frontend.LLBBridge"
    private static let methods: [String: (service: String, request: any Message.Type)] = [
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
        "ReadFileContainer": (gateway, Moby_Buildkit_V1_Frontend_ReadFileRequest.self),
        "ReadDirContainer": (gateway, Moby_Buildkit_V1_Frontend_ReadDirRequest.self),
        "Warn": (gateway, Moby_Buildkit_V1_Frontend_WarnRequest.self),
        "Return": (gateway, Moby_Buildkit_V1_Frontend_ReturnRequest.self),
    ]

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
        settings.process.keys = try .withoutKey()
        settings.worker.networkMode = .none
        settings.httpLimits.retryTimeout = .zero
        settings.history.age = .zero
        let node = try await Node(settings, logger: FuzzTargets.logger)
        backend = Backend(node)
        let server = try APIServer(
            addresses: [APIAddress("unix://\(root)/socket")], tls: nil, backend: backend, cache: node.cache,
            history: node.history, cluster: node, logger: FuzzTargets.logger)
        let socket = try await Socket.connect(path: root + "/socket", within: .seconds(600), on: SocketPoller())
        client = GRPCClient(transport: HTTP2ClientTransport(socket, tls: nil, authority: "localhost"))
        Task { try await node.run() }
        Task { try await server.run() }
        Task { [client] in try await client.runConnections() }
    }

    /// Starts a build with the first call, `Build` or `DryRun`, and makes the others while it runs.
    ///
    /// `REF` stands for the build's reference. Throws the first error of a call.
    func serve(_ bytes: [UInt8]) async throws {
        let input = try ClientInput(bytes)
        let reference = "build\(builds.add(1, ordering: .relaxed).newValue)"
        var build = try Moby_Buildkit_V1_SolveRequest(textFormatString: input.calls.first?.text ?? "")
        build.ref = reference
        let calls = try input.calls.dropFirst().map { kind, text in
            guard let (service, type) = Self.methods[kind] else { throw FuzzTargets.Refused() }
            // Without EarlyExit, that call never ends.
            let text = text.replacing("REF", with: reference) + (kind == "ListenBuildHistory" ? " EarlyExit:true" : "")
            let request = try type.init(textFormatString: text)
            guard var solve = request as? Moby_Buildkit_V1_Frontend_SolveRequest else {
                return (service, kind, request)
            }
            solve.definition = input.definition
            return (service, kind, solve)
        }
        if calls.isEmpty { build.definition = input.definition }
        var headers: Metadata = ["buildkit-controlapi-buildid": .string(reference)]
        if input.calls.first?.kind == "DryRun" { headers.addString("1", forKey: DryRunReport.header) }
        let begun = Promise<Void>()
        backend.next.withLock { $0 = (input, begun) }
        let solving = Task { [build, headers] in
            defer { begun.fulfil(()) }
            return await call(Self.control, "Solve", build, headers)
        }
        try await begun.value
        var errors: [(any Error)?] = []
        for (service, method, request) in calls { errors.append(await call(service, method, request, headers)) }
        if !calls.isEmpty { _ = await call(Self.gateway, "Return", Google_Protobuf_Empty(), headers) }
        errors.append(await solving.value)
        for case let error? in errors { throw error }
    }

    private func call(_ service: String, _ name: String, _ body: any Message, _ headers: Metadata) async -> (any Error)?
    {
        do {
            try await client.serverStreaming(
                request: ClientRequest<[UInt8]>(message: body.serializedBytes(), metadata: headers),
                descriptor: MethodDescriptor(fullyQualifiedService: service, method: name), serializer: RawMessages(),
                deserializer: RawMessages(), options: .defaults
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

        func revoke(_ selection: ResultSelection) -> (generation: Int64, failure: String?) { (0, nil) }
    }
}

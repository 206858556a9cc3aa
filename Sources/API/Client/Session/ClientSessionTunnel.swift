internal import Foundation
internal import GRPCCore
internal import GRPCTransport
internal import Interfaces
internal import Protos
internal import SwiftProtobuf
internal import Tasks

/// A build's session: the client's gRPC services, which the node calls through `Control.Session`.
///
/// Inside the tunnel, the node is the HTTP/2 client and this process is the server.
struct ClientSessionTunnel: Sendable {
    /// The headers that announce a session.
    enum Header {
        static let id = "x-docker-expose-session-uuid"
        static let sharedKey = "x-docker-expose-session-sharedkey"
        static let method = "x-docker-expose-session-grpc-method"
    }

    /// The initial flow-control window inside the tunnel, as in Go's clients.
    private static let windowBytes = 1 << 20

    let id = ClientBuild.randomID()
    private let sharedKey: String
    /// The methods that the node may call, as `/package.Service/Method`.
    private var methods: [String] = ["/grpc.health.v1.Health/Check"] + CredentialService.methods
    private var services: [any RegistrableRPCService]
    private var engines: [Int: DockerEngine] = [:]

    /// Creates a session that provides only registry logins.
    init(_ credentials: CredentialService, sharedKey: String = "") {
        self.sharedKey = sharedKey
        services = [SessionHealthService(), credentials]
    }

    /// Creates a session with the services that the request needs.
    ///
    /// `contexts` is nil for a build that does not fail over.
    init(_ request: SolveOptions, contexts: SentContexts?) {
        self.init(CredentialService(config: request.credentials), sharedKey: request.sharedKey)
        add(SecretService(secrets: request.secrets), ["/moby.buildkit.secrets.v1.Secrets/GetSecret"])
        add(
            SSHAgentService(agents: request.sshAgents, rawIDs: request.rawSSHAgents),
            ["/moby.sshforward.v1.SSH/CheckAgent", "/moby.sshforward.v1.SSH/ForwardAgent"])
        if !request.directories.isEmpty {
            add(
                DirectoryService(directories: request.directories, detachment: request.detachment, contexts: contexts),
                ["/moby.filesync.v1.FileSync/DiffCopy", DirectoryRequest.digestsMethod])
        }
        for (index, exporter) in request.exporters.enumerated() where exporter.target == .dockerEngine {
            engines[index] = DockerEngine(context: exporter.attributes["context"])
        }
        if request.exporters.contains(where: { $0.target != .none }) {
            add(
                ExportService(exporters: request.exporters, engines: engines, contexts: contexts),
                ["/moby.filesync.v1.FileSend/DiffCopy"])
        }
        if !request.uploads.isEmpty {
            add(UploadService(uploads: request.uploads), ["/moby.upload.v1.Upload/Pull"])
        }
        var stores: [String: String] = [:]
        for (id, directory) in request.layouts { stores["oci:" + id] = directory }
        for option in request.cacheImports where option.type == "local" {
            if let source = option.attributes["src"] { stores["local:" + source] = source }
        }
        var writable: [String: String] = [:]
        for option in request.cacheExports where option.type == "local" {
            if let destination = option.attributes["dest"] { writable["local:" + destination] = destination }
        }
        writable["export"] = request.exporters.compactMap(\.layoutDirectory).first
        stores.merge(writable) { $1 }
        guard !stores.isEmpty || !engines.isEmpty else { return }
        let name = "/containerd.services.content.v1.Content/"
        if !writable.isEmpty { add(ContentWriteService(stores: writable, contexts: contexts), [name + "Write"]) }
        add(ContentReadService(stores: stores, engines: engines), [name + "Info", name + "Read"])
    }

    private mutating func add(_ service: any RegistrableRPCService, _ names: [String]) {
        services.append(service)
        methods += names
    }

    /// Serves the node until `end` finishes or the node closes the session.
    func run(over connection: NodeConnection, until end: AsyncStream<Never>) async throws {
        for engine in engines.values { BlockingThread.detach { engine.prefetch() } }
        var limits = HTTP2Limits()
        limits.windowBytes = Self.windowBytes
        limits.messageBytesMax = NodeConnection.messageBytesMax
        let tunnel = HTTP2Tunnel(.server, limits: limits)
        let server = GRPCServer(transport: HTTP2ServerTransport(tunnel), services: services)
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask { try await server.serve() }
            group.addTask {
                for await _ in end {}
                tunnel.close(reason: "the build is over")
            }
            defer {
                tunnel.close(reason: "the node has ended the session")
                group.cancelAll()
            }
            try await carry(tunnel, over: connection)
        }
    }

    private func carry(_ tunnel: HTTP2Tunnel, over connection: NodeConnection) async throws {
        var metadata: Metadata = [Header.id: .string(id), Header.sharedKey: .string(sharedKey)]
        for method in methods { metadata.addString(method, forKey: Header.method) }
        try await connection.control.session(metadata: metadata, options: NodeConnection.options) { writer in
            while let bytes = await tunnel.nextOutput() { try await writer.write(.with { $0.data = Data(bytes) }) }
        } onResponse: { response in
            for try await message in response.messages {
                guard message.data.withUnsafeBytes({ tunnel.receive($0) }) else { break }
            }
            tunnel.close(reason: "the node has ended the session")
        }
    }
}

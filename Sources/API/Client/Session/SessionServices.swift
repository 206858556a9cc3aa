internal import GRPCCore
internal import Interfaces

/// The services of a build's session, and the method names that are announced to the node.
struct SessionServices {
    private(set) var methods = [
        "/grpc.health.v1.Health/Check", "/moby.filesync.v1.Auth/Credentials", "/moby.filesync.v1.Auth/FetchToken",
    ]
    private(set) var services: [any RegistrableRPCService]

    init(_ request: SolveOptions) {
        services = [
            SessionHealthService(), CredentialService(config: request.credentials),
            SecretService(secrets: request.secrets), AgentService(agents: request.sshAgents),
        ]
        methods += [
            "/moby.buildkit.secrets.v1.Secrets/GetSecret", "/moby.sshforward.v1.SSH/CheckAgent",
            "/moby.sshforward.v1.SSH/ForwardAgent",
        ]
        if !request.directories.isEmpty {
            add(
                DirectoryService(directories: request.directories, detachment: request.detachment),
                ["/moby.filesync.v1.FileSync/DiffCopy"])
        }
        if request.exporters.contains(where: { $0.target != .none }) {
            add(ExportService(exporters: request.exporters), ["/moby.filesync.v1.FileSend/DiffCopy"])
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
        guard !stores.isEmpty else { return }
        let name = "/containerd.services.content.v1.Content/"
        if !writable.isEmpty { add(ContentWriteService(stores: writable), [name + "Write"]) }
        add(ContentReadService(stores: stores), [name + "Info", name + "Read"])
    }

    private mutating func add(_ service: any RegistrableRPCService, _ names: [String]) {
        services.append(service)
        methods += names
    }
}

internal import Protos
internal import FoundationEssentials
internal import GRPCCore
internal import LLB
internal import Interfaces
internal import SwiftProtobuf

/// Containers that a client runs by hand, over results and failures of its build (`buildx build --invoke`, debuggers).
extension GatewayService {
    func newContainer(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_NewContainerRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_NewContainerResponse> {
        let message = request.message
        return try await serve(request, context) { build, handle in
            guard !message.containerID.isEmpty else { throw BuildError("a container needs an id") }
            let container = try await handle.newContainer(
                ContainerRequest(
                    mounts: message.mounts.map { .init($0, tree: build.tree(of: $0.resultID)) },
                    network: message.network, hostname: message.hostname, extraHosts: message.extraHosts,
                    platform: message.hasPlatform ? message.platform : nil))
            do { try build.add(container, named: message.containerID) } catch {
                try? await container.release()
                throw error
            }
            return .init()
        }
    }

    func releaseContainer(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_ReleaseContainerRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_ReleaseContainerResponse> {
        let message = request.message
        return try await serve(request, context) { build, _ in
            try await build.removeContainer(message.containerID).release()
            return .init()
        }
    }

    /// Carries all processes of a client, each message with the id of its process.
    func execProcess(
        request: StreamingServerRequest<Moby_Buildkit_V1_Frontend_ExecMessage>, context: ServerContext
    ) async throws -> StreamingServerResponse<Moby_Buildkit_V1_Frontend_ExecMessage> {
        let build = try await build(of: request.metadata, context)
        return StreamingServerResponse { [shutdown] writer in
            try await BuildFailure.translated {
                try await cancelledByClient(context, shutdown) {
                    try await ProcessStream(build: build, writer: writer).run(request.messages)
                }
            }
            return [:]
        }
    }

    func readFileContainer(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_ReadFileRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_ReadFileResponse> {
        let message = request.message
        return try await serve(request, context) { build, _ in
            let range = try message.hasRange ? Self.range(message.range) : nil
            let bytes = try await build.container(message.ref).readFile(
                message.filePath, ofMount: Int(message.mountIndex), range: range)
            return .with { $0.data = Data(bytes) }
        }
    }

    func readDirContainer(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_ReadDirRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_ReadDirResponse> {
        let message = request.message
        return try await serve(request, context) { build, _ in
            let entries = try await build.container(message.ref).readDirectory(
                message.dirPath, ofMount: Int(message.mountIndex),
                pattern: message.includePattern.isEmpty ? nil : message.includePattern)
            return .with { $0.entries = entries.map(StatMessage.stat) }
        }
    }

    func statFileContainer(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_StatFileRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_StatFileResponse> {
        let message = request.message
        return try await serve(request, context) { build, _ in
            let stat = try await build.container(message.ref).stat(message.path, ofMount: Int(message.mountIndex))
            return .with { $0.stat = StatMessage.stat(stat) }
        }
    }
}

internal import FileSync
internal import FoundationEssentials
internal import GRPCCore
internal import GoFormats
internal import Interfaces
internal import LLB
internal import OCI
internal import Protos
internal import SwiftProtobuf
internal import Telemetry

/// `moby.buildkit.v1.frontend.LLBBridge`: the gateway API, through which a client or frontend drives its build.
struct GatewayService: Moby_Buildkit_V1_Frontend_LLBBridge.ServiceProtocol {
    let backend: any BuildBackend
    let builds: BuildRegistry
    let shutdown: ServerShutdown
    /// If set, all calls belong to this build; a frontend image sends no build id header.
    var fixedBuild: ActiveBuild?

    func ping(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_PingRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_PongResponse> {
        _ = try await build(of: request.metadata, context)
        return ServerResponse(
            message: .with {
                $0.frontendApicaps = APICapabilities.frontend
                $0.llbcaps = APICapabilities.llb
                $0.workers = [WorkerMessage.record(backend.worker)]
            })
    }

    /// Loads a definition or runs a frontend.
    ///
    /// The graph is evaluated only if the client requests that.
    func solve(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_SolveRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_SolveResponse> {
        let message = request.message
        let policies = try SourcePolicyMessage.policies(message.sourcePolicies)
        guard message.frontend.isEmpty || policies.isEmpty else {
            throw RPCError(
                code: .unknown,
                message: "source policies for a single frontend are not supported; set them for the whole build")
        }
        let caches = message.cacheImports.map { CacheOption(type: $0.type, attributes: $0.attrs) }
        return try await serve(request, context) { _, build, handle in
            if !caches.isEmpty { try await handle.read(caches) }
            let result: BuildResult
            if !message.frontend.isEmpty {
                result = try await FrontendRunner(backend: backend, shutdown: shutdown).run(
                    message.frontend, attributes: message.frontendOpt, inputs: message.frontendInputs, for: build,
                    handle)
            } else if message.definition.def.isEmpty {
                result = BuildResult(references: .single(.scratch))
            } else {
                result = BuildResult(references: .single(try await handle.load(message.definition, policies: policies)))
            }
            for reference in result.allReferences {
                build.expose(reference)
                if message.evaluate, !reference.isScratch { try await handle.evaluate(reference) }
            }
            return try ResultMessage.response(result, to: message)
        }
    }

    /// Passes the client's result or error to `Control.Solve`, and responds immediately.
    func `return`(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_ReturnRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_ReturnResponse> {
        let build = try await build(of: request.metadata, context)
        do { try (try? await build.handle)?.admit(OptionCheck(request.message)) } catch {
            try build.returnResult(.failure(error))
            throw ErrorStatus.rpcError(for: error)
        }
        if request.message.hasError {
            try build.returnResult(.failure(ReturnedError(status: request.message.error)))
        } else {
            try build.returnResult(.success(try ResultMessage.result(request.message.result, of: build)))
        }
        return ServerResponse(message: .init())
    }

    func inputs(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_InputsRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_InputsResponse> {
        let build = try await build(of: request.metadata, context)
        return ServerResponse(message: .with { $0.definitions = build.inputs })
    }

    func evaluate(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_EvaluateRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_EvaluateResponse> {
        try await serve(request, context) { message, build, handle in
            let reference = try build.exposedReference(message.ref)
            if !reference.isScratch { try await handle.evaluate(reference) }
            return .init()
        }
    }

    func warn(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_WarnRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_WarnResponse> {
        try await serve(request, context) { message, _, handle in
            await handle.warn(try WarningMessage.warning(message))
            return .init()
        }
    }

    /// Runs one gateway call on its build, if that may use the call's options.
    ///
    /// The task ends with the call, and errors are encoded for clients.
    func serve<Request: Message, Response: Sendable>(
        _ request: ServerRequest<Request>, _ context: ServerContext,
        _ body: @escaping @Sendable (Request, ActiveBuild, any BuildHandle) async throws -> Response
    ) async throws -> ServerResponse<Response> {
        let build = try await build(of: request.metadata, context)
        let message = try await ErrorStatus.translated {
            try await cancelledByClient(context, shutdown) {
                try await BuildTraceContext.$current.withValue(build.trace) {
                    let handle = try await build.handle
                    try handle.admit(OptionCheck(request.message))
                    return try await body(request.message, build, handle)
                }
            }
        }
        return ServerResponse(message: message)
    }

    /// Returns the build that a call's headers name.
    func build(of metadata: Metadata, _ context: ServerContext) async throws -> ActiveBuild {
        if let fixedBuild { return fixedBuild }
        let names = metadata[stringValues: "buildkit-controlapi-buildid"]
        guard let reference = names.first(where: { !$0.isEmpty }) else {
            throw RPCError(
                code: .invalidArgument,
                message: "no buildid found in context: the header buildkit-controlapi-buildid is missing")
        }
        let session = BuildRegistry.session(in: metadata)
        return try await cancelledByClient(context, shutdown) {
            try await builds.ownBuild(reference, session: session, within: BuildRegistry.gatewayTimeout, of: context)
        }
    }
}

/// File reads.
///
/// Each call executes the steps that its reference needs.
extension GatewayService {
    func readFile(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_ReadFileRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_ReadFileResponse> {
        try await serve(request, context) { message, build, handle in
            let range = try message.hasRange ? Self.range(message.range) : nil
            let bytes = try await handle.readFile(
                try build.exposedReference(message.ref), path: message.filePath, range: range)
            guard bytes.count < APIServer.messageBytesMax else {
                throw BuildError(
                    "\(message.filePath) has \(bytes.count) bytes, more than fits into a message; read it in ranges")
            }
            return .with { $0.data = Data(bytes) }
        }
    }

    func readDir(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_ReadDirRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_ReadDirResponse> {
        try await serve(request, context) { message, build, handle in
            let entries = try await handle.readDirectory(
                try build.exposedReference(message.ref), path: message.dirPath,
                pattern: message.includePattern.isEmpty ? nil : message.includePattern)
            return .with { $0.entries = entries.map(StatMessage.stat) }
        }
    }

    func statFile(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_StatFileRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_StatFileResponse> {
        try await serve(request, context) { message, build, handle in
            let stat = try await handle.stat(try build.exposedReference(message.ref), path: message.path)
            return .with { $0.stat = StatMessage.stat(stat) }
        }
    }

    static func range(_ message: Moby_Buildkit_V1_Frontend_FileRange) throws -> Range<Int64> {
        let (end, overflow) = message.offset.addingReportingOverflow(message.length)
        guard message.offset >= 0, message.length >= 0, !overflow else {
            throw BuildError("the range of \(message.length) bytes at \(message.offset) is not valid")
        }
        return message.offset..<end
    }
}

/// Source resolution: digests and image configs.
extension GatewayService {
    func resolveSourceMeta(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_ResolveSourceMetaRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_ResolveSourceMetaResponse> {
        let message = request.message
        let policies = try SourcePolicyMessage.policies(message.sourcePolicies)
        return try await serve(request, context) { _, _, handle in
            let query = try SourceMetaMessage.query(message)
            return SourceMetaMessage.response(try await handle.resolveSource(query, policies: policies))
        }
    }

    func resolveImageConfig(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_ResolveImageConfigRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_ResolveImageConfigResponse> {
        let message = request.message
        let policies = try SourcePolicyMessage.policies(message.sourcePolicies)
        var query = SourceQuery(
            Self.source(of: message), platform: message.hasPlatform ? Platform(message.platform) : nil)
        query.resolveMode = message.resolveMode
        return try await serve(request, context) { [query] _, _, handle in
            let resolved = try await handle.resolveSource(query, policies: policies)
            guard resolved.source.isImage else {
                throw BuildError(
                    "ref mutated by policy to non-image: \(query.source.identifier) -> \(resolved.source.identifier)")
            }
            return .with {
                $0.digest = resolved.digest?.description ?? ""
                $0.config = Data(resolved.config)
                let identifier = resolved.source.identifier
                $0.ref = identifier.firstRange(of: "://").map { String(identifier[$0.upperBound...]) } ?? identifier
            }
        }
    }

    /// Resolver type 1 is an OCI layout in the session; any other is a registry.
    private static func source(of message: Moby_Buildkit_V1_Frontend_ResolveImageConfigRequest) -> Pb_SourceOp {
        .with {
            guard message.resolverType == 1 else {
                $0.identifier = "docker-image://" + message.ref
                return
            }
            $0.identifier = "oci-layout://" + message.ref
            $0.attrs["oci.store"] = message.storeID
            if !message.sessionID.isEmpty { $0.attrs["oci.session"] = message.sessionID }
        }
    }
}

/// Encodes file metadata in fsutil's form, with the base name and Go's mode bits.
enum StatMessage {
    static func stat(_ stat: FileStat) -> Fsutil_Types_Stat {
        .with {
            $0.path = GoPath.components(stat.path).last ?? "/"
            $0.mode = GoFileMode.fromStat(stat.mode)
            $0.uid = stat.uid
            $0.gid = stat.gid
            $0.size = stat.size
            $0.modTime = stat.modified
            $0.linkname = stat.linkName
            $0.devmajor = stat.deviceMajor
            $0.devminor = stat.deviceMinor
            $0.xattrs = stat.xattrs.mapValues { Data($0) }
        }
    }
}

/// Decodes a frontend's warning.
enum WarningMessage {
    static func warning(_ message: Moby_Buildkit_V1_Frontend_WarnRequest) throws(RPCError) -> BuildWarning {
        guard let vertex = Digest(message.digest) else {
            throw RPCError(code: .invalidArgument, message: "'\(message.digest)' is not a digest")
        }
        var warning = BuildWarning(vertex: vertex, short: String(decoding: message.short, as: UTF8.self))
        warning.level = Int(message.level)
        warning.detail = message.detail.map { String(decoding: $0, as: UTF8.self) }
        warning.url = message.url
        warning.source = message.hasInfo ? message.info : nil
        warning.ranges = message.ranges
        return warning
    }
}

internal import DockerfileFrontend
internal import Foundation
internal import GRPCCore
internal import GRPCTransport
internal import Interfaces
internal import LLB
internal import OCI
internal import SwiftProtobuf
internal import Synchronization

/// Runs a frontend image, whose process speaks the gateway API over its standard input and output.
///
/// It is confined like a step of the build, and has no more rights than the client.
struct FrontendImage: Sendable {
    /// The time that a frontend may take to exit after it has returned its result.
    private static let shutdownTimeout = Duration.seconds(10)
    /// The bytes at the end of a frontend's standard error that error messages show.
    private static let errorBytesMax = 4 << 10
    private static let kill: Int32 = 9

    let name: String
    /// Why the image runs; an error in loading it starts with this.
    let reason: String
    let attributes: [String: String]
    let inputs: [String: Pb_Definition]
    let build: ActiveBuild
    let handle: any BuildHandle
    let runner: FrontendRunner

    func run() async throws -> BuildResult {
        let (definition, bytes, repository) = try await loading { try await resolve() }
        let config = try FrontendImageConfig(bytes)
        if let missing = config.missingCapability(attributes["frontend.caps"], hasInputs: !inputs.isEmpty) {
            var error = BuildError("the frontend image \(name) has no capability \(missing); use a newer one")
            error.missing = .frontendCapability(missing)
            throw error
        }
        let container = try await loading {
            var mount = Pb_Mount()
            mount.dest = "/"
            var wanted = ContainerRequest(
                mounts: [.init(mount, tree: .reference(try await handle.load(definition)))],
                network: config.isOffline ? .none : .unset)
            wanted.isFrontend = true
            wanted.configRepository = repository
            return try await handle.newContainer(wanted)
        }
        do {
            let result = try await serve(
                container.start(ProcessRequest(meta: try meta(config), descriptors: [0, 1, 2])))
            // It exited successfully, or was killed after it had returned its result.
            try? await container.release()
            return result
        } catch {
            try? await container.release()
            throw error
        }
    }

    private func loading<Value>(_ body: () async throws -> Value) async throws -> Value {
        do { return try await body() } catch {
            if error is CancellationError { throw error }
            var failure = BuildError(wrapping: error)
            guard !failure.isCancelled else { throw failure }
            failure.message = "\(reason): the image cannot be loaded: \(failure.message)"
            if (try? Reference(parsing: name))?.name == "docker.io/docker/dockerfile" {
                failure.message +=
                    "; to use only the built-in frontend, pass --build-arg BUILDKIT_SYNTAX=docker/dockerfile:"
                    + DockerfileBuild.version + ", or that tag with -labs"
            }
            throw failure
        }
    }

    /// Returns the graph of the image's files, its config, and the repository of a config from a registry.
    ///
    /// A named context for the image replaces it.
    private func resolve() async throws -> (Pb_Definition, [UInt8], String?) {
        let context = NamedContext.value(of: name, for: .host, in: attributes) ?? "docker-image:" + name
        let scheme = context.prefix { $0 != ":" }
        let rest = String(context.dropFirst(scheme.count + 1).trimmingPrefix("//"))
        let resolved: (source: Pb_SourceOp, config: [UInt8])
        switch scheme {
        case "docker-image": resolved = try await resolve(image: rest)
        case "oci-layout": resolved = try await resolve(layout: rest)
        case "input":
            guard let input = inputs[rest] else { throw BuildError("invalid input \(rest) for \(name)") }
            let config = try NamedContext.config(ofInput: rest, for: .host, in: attributes)
            return (input, config.isEmpty ? Array("{}".utf8) : config, nil)
        default:
            throw BuildError(
                "the context \(name)=\(context) is not an image; use docker-image://, oci-layout:// or a bake target")
        }
        var builder = DefinitionBuilder()
        let image = builder.add(.source(resolved.source), platform: .host)
        let repository = try resolved.source.imageName.map { try Reference(parsing: $0).name }
        return (try builder.definition(of: image), resolved.config, scheme == "docker-image" ? repository : nil)
    }

    private func resolve(layout text: String) async throws -> (source: Pb_SourceOp, config: [UInt8]) {
        let (store, digest) = try NamedContext.layout(text)
        var source = Pb_SourceOp()
        source.identifier = "oci-layout://\(try Reference(parsing: name).name)@\(digest)"
        source.attrs = ["oci.store": store, "oci.session": build.session]
        return (source, try await handle.resolveSource(SourceQuery(source, platform: .host), policies: []).config)
    }

    private func resolve(image wanted: String) async throws -> (source: Pb_SourceOp, config: [UInt8]) {
        let query = SourceQuery(Pb_SourceOp(image: try Reference(parsing: wanted)), platform: .host)
        let resolved = try await handle.resolveSource(query, policies: [])
        // A source policy may have replaced the image.
        guard let replaced = resolved.source.imageName else {
            throw BuildError(
                "a policy replaced the frontend \(query.source.identifier) with \(resolved.source.identifier), "
                    + "which is not an image")
        }
        var reference = try Reference(parsing: replaced)
        if reference.digest == nil { reference.digest = resolved.digest }
        return (Pb_SourceOp(image: reference), resolved.config)
    }

    private func meta(_ config: FrontendImageConfig) throws -> Pb_Meta {
        var meta = Pb_Meta()
        meta.args = config.arguments
        meta.cwd = config.directory
        meta.env = config.environment
        for (number, option) in attributes.sorted(by: { $0.key < $1.key }).enumerated() {
            meta.env.append("BUILDKIT_FRONTEND_OPT_\(number)=\(option.key)=\(option.value)")
        }
        meta.env += [
            "BUILDKIT_SESSION_ID=\(build.session)",
            "BUILDKIT_WORKERS=\(try FrontendWorker.list(runner.backend.worker))",
            "BUILDKIT_EXPORTEDPRODUCT=buildkit",
        ]
        return meta
    }

    // MARK: Gateway calls

    /// Serves the frontend's calls until it exits, and returns its result.
    private func serve(_ process: any ContainerProcess) async throws -> BuildResult {
        let own = ActiveBuild(
            reference: build.reference, client: build.client, cacheScope: build.cacheScope, session: build.session,
            inputs: inputs, hasExporters: build.hasExporters)
        own.begin(handle)
        var limits = APIServer.limits
        limits.memory = runner.backend.shares.share(of: .requestBytes, for: build.client)
        let tunnel = HTTP2Tunnel(.server, limits: limits)
        let service = GatewayService(
            backend: runner.backend, builds: BuildRegistry(), shutdown: runner.shutdown, fixedBuild: own)
        let server = GRPCServer(
            transport: HTTP2ServerTransport(tunnel), services: [service, HealthService(beside: [service])])
        let standardError = Mutex<[UInt8]>([])
        let end = await withTaskGroup(of: Void.self) { group in
            group.addTask {
                while let bytes = await tunnel.nextOutput() { await process.write(bytes) }
                process.finishInput()
            }
            group.addTask { @Sendable in
                while let piece = await process.nextOutput() {
                    if piece.stream == 1 {
                        _ = piece.bytes.withUnsafeBytes { tunnel.receive($0) }
                    } else {
                        standardError.withLock { $0 = Array(($0 + piece.bytes).suffix(Self.errorBytesMax)) }
                    }
                }
                tunnel.close(reason: "the frontend has exited")
            }
            group.addTask { try? await server.serve() }
            group.addTask {
                guard (try? await own.returnedResult) != nil else { return }
                try? await Task.sleep(for: Self.shutdownTimeout)
                process.signal(Self.kill)
            }
            let end = await process.end()
            // Ends its remaining calls and the wait for its result.
            own.end(CancellationError())
            group.cancelAll()
            return end
        }
        await own.releaseContainers()
        try Task.checkCancellation()
        return try result(own, end, standardError.withLock { String(decoding: $0, as: UTF8.self) })
    }

    private func result(_ own: ActiveBuild, _ end: ProcessEnd, _ standardError: String) throws -> BuildResult {
        let errorOutput =
            standardError.allSatisfy(\.isWhitespace) ? "" : "; its standard error ends with: \(standardError)"
        let reason: String
        switch end {
        case .exited(let code): reason = "exit code: \(code)"
        case .notStarted(let text), .killed(let text): reason = text
        case .released: throw CancellationError()
        }
        guard let outcome = own.returnedOutcome else {
            throw BuildError("the frontend image \(name) exited without a result: \(reason)\(errorOutput)")
        }
        let result = try outcome.get()
        // 137: it was killed after `shutdownTimeout`.
        guard [.exited(0), .exited(128 + Self.kill)].contains(end) else {
            throw BuildError("the frontend image \(name) failed after it returned its result: \(reason)\(errorOutput)")
        }
        return result
    }
}

/// The parts of a frontend image's config that determine how it runs.
struct FrontendImageConfig: Decodable {
    private struct Settings: Decodable {
        var Entrypoint: [String]?
        var Env: [String]?
        var WorkingDir: String?
        var Labels: [String: String]?
    }

    /// The entrypoint of an image that has none.
    private static let standardProgram = ["/run"]
    private static let capabilitiesLabel = "moby.buildkit.frontend.caps"
    private static let offlineLabel = "moby.buildkit.frontend.network.none"
    private static let inputsCapability = "moby.buildkit.frontend.inputs"

    private var config: Settings?

    init(_ bytes: [UInt8]) throws { self = try JSONDecoder().decode(Self.self, from: Data(bytes)) }

    var arguments: [String] { config?.Entrypoint ?? Self.standardProgram }
    var environment: [String] { config?.Env ?? [] }
    var directory: String { config?.WorkingDir.flatMap { $0.isEmpty ? nil : $0 } ?? "/" }

    /// Whether the frontend declares that it needs no network, and so gets none.
    var isOffline: Bool { ["1", "t", "true"].contains(config?.Labels?[Self.offlineLabel]?.lowercased() ?? "") }

    /// The first capability, by name, that the build requires and the image does not declare.
    func missingCapability(_ wanted: String?, hasInputs: Bool) -> String? {
        let offered = Self.names(config?.Labels?[Self.capabilitiesLabel])
        return Self.names(wanted).union(hasInputs ? [Self.inputsCapability] : []).subtracting(offered).sorted().first
    }

    private static func names(_ list: String?) -> Set<String> {
        // Suffixes such as `+forward` describe how a client uses a capability.
        let names = (list ?? "").split(separator: ",").map {
            $0.prefix { $0 != "+" }.trimmingCharacters(in: .whitespaces)
        }
        return Set(names.filter { !$0.isEmpty })
    }
}

/// `client.WorkerInfo`, from which frontends read the supported platforms.
struct FrontendWorker: Encodable {
    private struct Version: Encodable {
        var package: String
        var version: String
        var revision = ""
    }

    private var id: String
    private var labels: [String: String]
    private var platforms: [Platform]
    private var buildkitVersion: Version

    /// Returns the JSON list with the coordinator as its only worker.
    static func list(_ worker: WorkerDescription) throws -> String {
        let entry = FrontendWorker(
            id: worker.id, labels: worker.labels, platforms: worker.platforms,
            buildkitVersion: Version(package: "peerbuild", version: APIRelease.text(ofNode: worker.version)))
        let encoder = JSONEncoder()
        encoder.outputFormatting = [.sortedKeys, .withoutEscapingSlashes]
        return String(decoding: try encoder.encode([entry]), as: UTF8.self)
    }
}

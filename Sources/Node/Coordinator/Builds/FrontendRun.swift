internal import Admission
internal import ClusterModel
internal import DockerfileFrontend
internal import Interfaces
internal import LLB
internal import OCI
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// Runs the built-in Dockerfile frontend for a build.
///
/// If a frontend image is needed instead, it throws an error that names the image and says why. The caller runs it.
struct FrontendRun: Sendable {
    static let builtIn = "dockerfile.v0"

    let build: Build

    func run(
        _ name: String, attributes: [String: String], inputs: [String: Pb_Definition]
    ) async throws -> BuildResult {
        await build.progress.showLink()
        let image = name == "gateway.v0" ? attributes["source"].flatMap { $0.isEmpty ? nil : $0 } : nil
        guard name == Self.builtIn || image != nil else {
            throw BuildError("frontend \"\(name)\" is not supported; use \(Self.builtIn), or gateway.v0 with a source")
        }
        if let refusal = image.flatMap(build.node.settings.frontends.refusal) { throw BuildError(refusal) }
        guard name != Self.builtIn || build.node.settings.frontends.allowsDockerfile else {
            throw BuildError("the frontend \(name) is disabled on this node; see frontend.\"\(name)\" in its settings")
        }
        let output: FrontendOutput
        let environment = Environment(build: build)
        do {
            output = try await limited {
                try await DockerfileBuild.run(
                    attributes: attributes, environment: environment, inputs: inputs, image: image)
            }
        } catch let error as DockerfileError {
            try Task.checkCancellation()
            for warning in error.warnings { await build.warn(Self.warning(warning)) }
            var failure = Self.buildError(error)
            if case .frontendImage(let needed, _) = error.code {
                if let refusal = build.node.settings.frontends.refusal(ofImage: needed) {
                    throw BuildError("\(error.message): \(refusal)", sources: failure.sources)
                }
                await environment.showFrontend(error.message)
            }
            failure.denyMessages = environment.denyMessages
            throw failure
        }
        for warning in output.warnings { await build.warn(Self.warning(warning)) }
        var references: [String: BuildReference] = [:]
        for result in output.results {
            references[result.id] = try await build.load(result.definition, policies: [])
        }
        let form: BuildResult.References =
            if output.results.isEmpty {
                .none
            } else if output.isMultiPlatform {
                .platforms(references)
            } else {
                .single(references[output.results[0].id] ?? .scratch)
            }
        return try await SBOMScan(build: build).added(
            to: BuildResult(references: form, metadata: output.metadata), attributes: attributes,
            targets: Dictionary(output.results.map { ($0.id, $0.scanTargets) }) { first, _ in first })
    }

    /// Runs a conversion within its scope's share of memory, outside the node's thread pool.
    private func limited(_ convert: () async throws -> FrontendOutput) async throws -> FrontendOutput {
        let (identity, shares) = (build.request.identity, build.node.shares)
        let memory = shares.share(of: .requestBytes, for: identity).charge()
        defer { memory.end() }
        let budget = ConversionBudget { bytes in
            try Task.checkCancellation()
            // The text is kept in four forms. Whole MiB leave the pool's lock alone in most calls.
            try memory.resize(to: (bytes >> 18) << 20)
        }
        return try await ConversionBudget.$current.withValue(budget) {
            try await withTaskExecutorPreference(Computation.executor(for: build.diskAccount)) { try await convert() }
        }
    }

    private static func buildError(_ error: DockerfileError) -> BuildError {
        var failure = BuildError(error.message)
        switch error.code {
        case .unsupportedSubrequest(let name): failure.missing = .subrequest(name)
        case .unsupportedCapability(let name): failure.missing = .frontendCapability(name)
        case .frontendImage(let image, let line): failure.missing = .frontendImage(image, line: line)
        default: break
        }
        if let source = error.source, !error.lines.isEmpty {
            failure.sources = [BuildError.SourceLocation(info: source.info, ranges: error.lines.flatMap(\.ranges))]
        }
        return failure
    }

    private static func warning(_ warning: FrontendWarning) -> BuildWarning {
        var result = BuildWarning(vertex: warning.vertex, short: warning.short)
        result.detail = [warning.detail]
        result.url = warning.url
        result.source = warning.source.info
        result.ranges = warning.lines.flatMap(\.ranges)
        return result
    }
}

/// Serves the Dockerfile frontend's requests from its build.
private final class Environment: FrontendEnvironment {
    private let build: Build
    /// An image reference resolves to one digest for the whole build, however often it is used.
    private let resolved = Mutex<[String: ResolvedSource]>([:])
    /// The deny messages of the client's policy, kept here because the frontend passes on only an error's text.
    private let denials = Mutex<[String]>([])

    init(build: Build) { self.build = build }

    var buildPlatforms: [Platform] { build.node.settings.platforms.isEmpty ? [.host] : build.node.settings.platforms }
    var denyMessages: [String] { denials.withLock { $0 } }
    var sessionID: String { build.request.session?.id ?? "" }

    func readFile(_ path: String, bytesMax: Int?, in definition: Pb_Definition) async throws -> [UInt8]? {
        try await inPool {
            let reference = try await build.load(definition, policies: [])
            do {
                return try await build.readFile(reference, path: path, range: bytesMax.map { 0..<Int64($0) })
            } catch let error as BuildError where error.isPathNotFound {
                let link: FileStat
                do { link = try await build.stat(reference, path: path) } catch let error as BuildError
                    where error.isPathNotFound
                {
                    return nil
                }
                throw DockerfileError(
                    .unreadableFile,
                    "cannot read \(path): it is a symbolic link to \(link.linkName), which is missing or outside the "
                        + "directory that the client sends; replace the link with a copy of the file")
            }
        }
    }

    func modificationTime(of source: Pb_SourceOp, logName: String) async throws -> Int64? {
        try await inPool { try await build.resolve(SourceQuery(source), showing: logName).modified }
    }

    func newestFileTime(in definition: Pb_Definition) async throws -> Int64? {
        try await inPool {
            try await build.reading(try await build.load(definition, policies: [])) { try $0.newestFileTime(of: $1) }
        }
    }

    func resolveImage(
        _ reference: Reference, platform: Platform, resolveMode: String, logName: String
    ) async throws -> BaseImage {
        var query = SourceQuery(Pb_SourceOp(image: reference), platform: platform)
        query.resolveMode = resolveMode
        let found = try await resolve(query, "\(reference) \(platform)", logName: logName)
        guard let name = found.source.imageName else {
            throw SourceReplacedError(image: reference.description, source: found.source.identifier)
        }
        guard let digest = found.digest else { throw BuildError("\(reference): no digest") }
        return BaseImage(try Reference(parsing: name), digest: digest, config: found.config)
    }

    func allowsUnchanged(_ reference: Reference) async throws -> Bool {
        let source = Pb_SourceOp(image: reference)
        let evaluated = try await inPool { try await build.policy.evaluate(SourceQuery(source, platform: .host), []) }
        return evaluated.identifier == source.identifier
    }

    func showFrontend(_ text: String) async { try? await build.progress.around("[frontend] " + text) { _ in } }

    func resolveOCILayout(
        store: String, digest: Digest, platform: Platform, logName: String
    ) async throws -> (digest: Digest, config: [UInt8]) {
        let source = Pb_SourceOp.with {
            $0.identifier = "oci-layout://\(store)@\(digest)"
            $0.attrs = ["oci.store": store]
        }
        let found = try await resolve(
            SourceQuery(source, platform: platform), "\(store) \(digest) \(platform)", logName: logName)
        return (found.digest ?? digest, found.config)
    }

    /// Leaves the conversion's thread, on which the node's actors would wait for other conversions.
    private func inPool<Value>(_ body: () async throws -> Value) async throws -> Value {
        try await withTaskExecutorPreference(globalConcurrentExecutor) { try await body() }
    }

    private func resolve(_ query: SourceQuery, _ key: String, logName: String) async throws -> ResolvedSource {
        if let known = resolved.withLock({ $0[key] }) { return known }
        let found: ResolvedSource
        do {
            found = try await inPool { try await build.resolve(query, showing: logName) }
        } catch let error as BuildError {
            denials.withLock { $0 += error.denyMessages }
            throw error
        }
        return resolved.withLock { resolved in
            if let first = resolved[key] { return first }
            resolved[key] = found
            return found
        }
    }
}

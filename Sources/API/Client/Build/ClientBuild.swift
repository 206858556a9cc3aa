internal import Foundation
internal import GRPCCore
internal import Interfaces
internal import LLB
internal import OCI
internal import Protos
internal import SwiftProtobuf
internal import Tasks

/// Runs one build on a node through BuildKit's gateway API, as `buildctl` and `buildx` do.
///
/// The session, status, solve and gateway calls run concurrently under one random build ID. The frontend runs on the
/// node, and the client returns its result to the node for export.
package struct ClientBuild: Sendable {
    /// The result of a build.
    package struct Outcome: Sendable {
        /// The exporters' response, with keys such as `containerimage.digest`.
        package var exporterResponse: [String: String]
        /// Metadata of the frontend's result, such as `result.json` of a subrequest.
        package var metadata: [String: [UInt8]]
        /// The node's report for the summary, if it was requested and is available.
        package var report: BuildSummary.Report?
    }

    /// The maximum wait in seconds for the last progress events after the build has ended.
    private static let progressTimeoutSeconds = 5.0
    static let buildIDKey = "buildkit-controlapi-buildid"
    /// Keeps gateway and status calls away from an earlier attempt that the same node has not removed yet.
    private static let sessionKey = "peerbuild-session"
    private static let idLength = 25

    private let connection: NodeConnection
    private let request: SolveOptions
    /// Identifies this build on the node.
    package let reference: String
    /// Values of the `peerbuild-client` header, which tell the node whether the build can fail over.
    var traits: [String] = []
    /// Nil for a build that does not fail over.
    var failover: FailoverState?

    package init(_ request: SolveOptions, on connection: NodeConnection, reference: String = randomID()) {
        self.request = request
        self.connection = connection
        self.reference = reference
    }

    /// Runs the build.
    ///
    /// Cancelling the task cancels the build on the node. Throws `SolveError` if the node reports a failure.
    package func run(_ report: @escaping @Sendable (ProgressUpdate) async -> Void) async throws -> Outcome {
        let (sessionEnd, endSession) = AsyncStream<Never>.makeStream()
        failover?.contexts.beginAttempt()
        let tunnel = ClientSessionTunnel(request, contexts: failover?.contexts)
        return try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask { try? await tunnel.run(over: connection, until: sessionEnd) }
            group.addTask { try? await followStatus(tunnel.id, report) }
            do {
                let outcome = try await solve(tunnel.id)
                endSession.finish()
                await Self.drain(&group)
                try publishLocalCaches(outcome)
                try publishLayout(outcome)
                return outcome
            } catch {
                endSession.finish()
                await Self.drain(&group)
                if Task.isCancelled { throw CancellationError() }
                guard let error = error as? RPCError else { throw error }
                throw SolveError(error)
            }
        }
    }

    /// Writes the index of each `type=local` cache that the node has exported.
    private func publishLocalCaches(_ outcome: Outcome) throws {
        let response = outcome.exporterResponse
        for option in request.cacheExports where option.type == "local" {
            let own = response["cache.manifest:" + (option.attributes["dest"] ?? "")]
            guard let manifest = own ?? response["cache.manifest"], !manifest.isEmpty else { continue }
            try LocalCacheDirectory(option.attributes, key: "dest")?
                .publish(manifest, reset: ["true", "1"].contains(option.attributes["reset"]))
        }
    }

    /// Writes the index of an image that was exported with `tar=false`, with one entry for each of its names.
    private func publishLayout(_ outcome: Outcome) throws {
        let response = outcome.exporterResponse
        guard let directory = request.exporters.compactMap(\.layoutDirectory).first,
            let descriptor = response["containerimage.descriptor"].flatMap({ Data(base64Encoded: $0) })
        else { return }
        let names = (response["image.name"] ?? "").split(separator: ",").map(String.init)
        for name in names.isEmpty ? [nil] : names as [String?] {
            let tag = name.flatMap { (try? Reference(parsing: $0))?.tag } ?? "latest"
            try LocalCacheDirectory(["dest": directory, "tag": tag], key: "dest")?
                .publish(String(decoding: descriptor, as: UTF8.self), imageName: name, reset: false)
        }
    }

    /// Waits for the session and the status stream to end, with a timeout.
    private static func drain(_ group: inout ThrowingTaskGroup<Void, any Error>) async {
        group.addTask {
            try await Task.sleep(for: .seconds(progressTimeoutSeconds))
            throw CancellationError()
        }
        // The session and the status stream return normally. The timer throws.
        for _ in 0..<2 where (try? await group.next()) == nil { break }
        group.cancelAll()
    }

    private func followStatus(_ sessionID: String, _ report: @Sendable (ProgressUpdate) async -> Void) async throws {
        let message = Moby_Buildkit_V1_StatusRequest.with { $0.ref = reference }
        let metadata: Metadata = [Self.sessionKey: .string(sessionID)]
        try await withoutActuallyEscaping(report) { report in
            try await connection.control.status(message, metadata: metadata, options: NodeConnection.options) {
                response in
                for try await update in response.messages {
                    failover?.record(update)
                    await report(update.displayed)
                }
            }
        }
    }

    // MARK: The build

    private func solve(_ sessionID: String) async throws -> Outcome {
        if request.isDryRun { return try await dryRun(sessionID) }
        return try await withThrowingTaskGroup(of: Part.self) { group in
            group.addTask { .exported(try await solveCall(sessionID)) }
            group.addTask { .frontend(try await gateway(sessionID)) }
            var exported: [String: String]?
            var metadata: [String: [UInt8]] = [:]
            var frontendError: (any Error)?
            // The response to a subrequest such as `--check` is in the frontend's result, which may arrive last.
            var awaitsAnswer = request.attributes["requestid"] != nil
            while exported == nil || awaitsAnswer {
                switch try await group.next() {
                case .exported(let response): exported = response
                case .frontend(.success(let result)):
                    metadata = result
                    awaitsAnswer = false
                case .frontend(.failure(let error)): frontendError = error
                case nil: throw frontendError ?? CancellationError()
                }
            }
            group.cancelAll()
            return Outcome(exporterResponse: exported ?? [:], metadata: metadata)
        }
    }

    /// Checks first that the server is a node, because buildkitd would ignore the header and build.
    private func dryRun(_ sessionID: String) async throws -> Outcome {
        do {
            _ = try await connection.cluster.whoAmI(.init(), options: NodeConnection.options)
        } catch let error as RPCError where error.code == .unimplemented {
            let text = "the server at \(connection.address) does not support --dry-run; connect to a PeerBuild node"
            throw RPCError(code: .unimplemented, message: text)
        }
        return Outcome(exporterResponse: try await solveCall(sessionID), metadata: [:])
    }

    private enum Part: Sendable {
        case exported([String: String])
        case frontend(Result<[String: [UInt8]], any Error>)
    }

    /// Calls `Control.Solve`, which returns when everything is exported.
    private func solveCall(_ sessionID: String) async throws -> [String: String] {
        var message = Moby_Buildkit_V1_SolveRequest()
        message.ref = reference
        message.session = sessionID
        if request.isDryRun { message.frontend = request.frontend }
        message.frontendAttrs = request.attributes
        message.entitlements = request.entitlements
        message.internal = request.isInternal
        message.compatibilityVersion = Int64(request.compatibilityVersion)
        message.exporters = request.exporters.map { exporter in
            .with {
                $0.type = exporter.type
                $0.attrs = exporter.attributes
            }
        }
        message.proxyNetwork = request.usesProxyNetwork
        if !request.replacements.isEmpty { message.sourcePolicy.rules = request.replacements }
        message.cache.exports = request.cacheExports.map(Self.entry)
        message.cache.imports = request.cacheImports.map(Self.entry)
        var metadata = request.trace?.metadata ?? [:]
        for trait in traits { metadata.addString(trait, forKey: ClientTraits.header) }
        if request.isDryRun { metadata.addString("true", forKey: DryRunReport.header) }
        return try await connection.control.solve(message, metadata: metadata, options: NodeConnection.options)
            .exporterResponse
    }

    private static func entry(_ option: CacheOption) -> Moby_Buildkit_V1_CacheOptionsEntry {
        .with {
            $0.type = option.type
            $0.attrs = option.attributes
        }
    }

    /// Runs the frontend through the gateway, and returns its result or error to the node.
    ///
    /// `Control.Solve` also fails with the frontend's error, and that is the one to throw.
    private func gateway(_ sessionID: String) async throws -> Result<[String: [UInt8]], any Error> {
        let metadata: Metadata = [Self.buildIDKey: .string(reference), Self.sessionKey: .string(sessionID)]
        var returned = Moby_Buildkit_V1_Frontend_ReturnRequest()
        let outcome: Result<[String: [UInt8]], any Error>
        do {
            let response = try await connection.bridge.solve(
                frontendRequest(), metadata: metadata, options: NodeConnection.options)
            if let detachment = request.detachment {
                try await read(try Detachment.sources(of: response.result), metadata)
                await detachment.contextUploaded(by: reference)
            }
            returned.result = response.result
            outcome = .success(response.result.metadata.mapValues { Array($0) })
        } catch let error as RPCError {
            returned.error = Google_Rpc_Status(error)
            outcome = .failure(error)
        }
        do {
            _ = try await connection.bridge.return(returned, metadata: metadata, options: NodeConnection.options)
        } catch is RPCError {
            // The build has already ended. Control.Solve reports its result.
        }
        return outcome
    }

    /// Makes the node read the sources now.
    ///
    /// It keeps them until the build ends.
    private func read(_ sources: [Pb_Definition], _ metadata: Metadata) async throws {
        _ = try await sources.concurrentMap { source in
            var message = Moby_Buildkit_V1_Frontend_SolveRequest()
            message.definition = source
            message.evaluate = true
            _ = try await connection.bridge.solve(message, metadata: metadata, options: NodeConnection.options)
        }
    }

    private func frontendRequest() -> Moby_Buildkit_V1_Frontend_SolveRequest {
        var message = Moby_Buildkit_V1_Frontend_SolveRequest()
        message.frontend = request.frontend
        if let definition = request.definition { message.definition = definition }
        message.frontendOpt = request.attributes
        message.allowResultReturn = true
        message.allowResultArrayRef = true
        message.cacheImports = request.cacheImports.map { option in
            .with {
                $0.type = option.type
                $0.attrs = option.attributes
            }
        }
        return message
    }

    /// Returns 25 random characters, like BuildKit's IDs.
    package static func randomID() -> String {
        let characters = Array("0123456789abcdefghijklmnopqrstuvwxyz")
        return String((0..<idLength).map { _ in characters.randomElement() ?? "0" })
    }
}

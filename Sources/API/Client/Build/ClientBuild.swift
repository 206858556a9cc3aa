internal import Protos
internal import Foundation
internal import GRPCCore
internal import LLB
internal import OCI
internal import SwiftProtobuf

/// Runs one build on a node in BuildKit's gateway flow, as `buildctl` and `buildx` do.
///
/// Session, status, build and frontend calls run side by side under one random build id. The frontend runs on the node
/// and its result is handed back to the node to be exported.
package struct ClientBuild: Sendable {
    /// What came out.
    package struct Outcome: Sendable {
        /// Such as `containerimage.digest`.
        package var exporterResponse: [String: String]
        /// Metadata of the frontend's result, such as `result.json` of a subrequest.
        package var metadata: [String: [UInt8]]
        /// For a summary, if one was wanted and the node gave this.
        package var report: BuildSummary.Report?
    }

    /// Seconds without an event after which the end of progress is not waited for any longer.
    private static let progressTimeoutSeconds = 5.0
    private static let buildIDKey = "buildkit-controlapi-buildid"
    private static let traitsKey = "peerbuild-client"
    private static let idLength = 25

    private let connection: NodeConnection
    private let request: SolveOptions
    /// Names this build at the node.
    package let reference: String
    /// Tells the node how the build may outlive it.
    var traits: [String] = []
    /// Nil for a build that does not fail over.
    var failover: FailoverState?

    package init(_ request: SolveOptions, on connection: NodeConnection, reference: String = randomID()) {
        self.request = request
        self.connection = connection
        self.reference = reference
    }

    /// Runs the build to its end.
    ///
    /// Cancelling the task cancels the build at the node.
    ///
    /// Throws `BuildFailure` when the node says that the build failed.
    package func run(_ report: @escaping @Sendable (ProgressUpdate) async -> Void) async throws -> Outcome {
        let (sessionEnd, endSession) = AsyncStream<Never>.makeStream()
        let sessionID = Self.randomID()
        let contents = SessionServices(request)
        let tunnel = ClientSessionTunnel(
            id: sessionID, sharedKey: request.sharedKey, methods: contents.methods, services: contents.services)
        return try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask { try? await tunnel.run(over: connection, until: sessionEnd) }
            group.addTask { try? await followStatus(report) }
            defer { endSession.finish() }
            do {
                let outcome = try await solve(sessionID)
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

    /// Waits for the session and the last progress, but not for ever.
    private static func drain(_ group: inout ThrowingTaskGroup<Void, any Error>) async {
        group.addTask {
            try await Task.sleep(for: .seconds(progressTimeoutSeconds))
            throw CancellationError()
        }
        // Session and status end by themselves, the timer by throwing.
        for _ in 0..<2 where (try? await group.next()) == nil { break }
        group.cancelAll()
    }

    private func followStatus(_ report: @Sendable (ProgressUpdate) async -> Void) async throws {
        var message = Moby_Buildkit_V1_StatusRequest()
        message.ref = reference
        try await withoutActuallyEscaping(report) { report in
            try await connection.control.status(message, options: NodeConnection.options) { response in
                for try await update in response.messages {
                    failover?.record(update)
                    await report(ProgressUpdate(update))
                }
            }
        }
    }

    // MARK: The build

    private func solve(_ sessionID: String) async throws -> Outcome {
        try await withThrowingTaskGroup(of: Part.self) { group in
            group.addTask { .exported(try await solveCall(sessionID)) }
            group.addTask { .frontend(try await gateway()) }
            var exported: [String: String]?
            var metadata: [String: [UInt8]] = [:]
            var frontendError: (any Error)?
            // The answer to a request such as `--check` is in the frontend's part, which may be the later one.
            var awaitsAnswer = request.attributes["requestid"] != nil
            while exported == nil || awaitsAnswer {
                switch try await group.next() {
                case .exported(let response): exported = response
                case .frontend(.success(let result)): (metadata, awaitsAnswer) = (result, false)
                case .frontend(.failure(let error)): frontendError = error
                case nil: throw frontendError ?? CancellationError()
                }
            }
            group.cancelAll()
            return Outcome(exporterResponse: exported ?? [:], metadata: metadata)
        }
    }

    private enum Part: Sendable {
        case exported([String: String])
        case frontend(Result<[String: [UInt8]], any Error>)
    }

    /// `Control.Solve`: open until everything is exported.
    private func solveCall(_ sessionID: String) async throws -> [String: String] {
        var message = Moby_Buildkit_V1_SolveRequest()
        message.ref = reference
        message.session = sessionID
        message.frontendAttrs = request.attributes
        message.entitlements = request.entitlements
        message.internal = request.isInternal
        message.compatibilityVersion = Int64(request.compatibilityVersion)
        message.exporters = request.exporters.map { exporter in
            var entry = Moby_Buildkit_V1_Exporter()
            entry.type = exporter.type
            entry.attrs = exporter.attributes
            return entry
        }
        if !request.replacements.isEmpty { message.sourcePolicy.rules = request.replacements.map(Self.rule) }
        message.cache.exports = request.cacheExports.map(Self.entry)
        message.cache.imports = request.cacheImports.map(Self.entry)
        var metadata = request.trace?.metadata ?? [:]
        for trait in traits { metadata.addString(trait, forKey: Self.traitsKey) }
        return try await connection.control.solve(message, metadata: metadata, options: NodeConnection.options)
            .exporterResponse
    }

    private static func rule(_ replacement: SolveOptions.SourceReplacement) -> Moby_Buildkit_V1_Sourcepolicy_Rule {
        var rule = Moby_Buildkit_V1_Sourcepolicy_Rule()
        rule.action = .convert
        rule.selector.identifier = replacement.identifier
        rule.selector.matchType = replacement.isPattern ? .wildcard : .exact
        rule.updates.identifier = replacement.replacement
        rule.updates.attrs = replacement.attributes
        return rule
    }

    private static func entry(_ option: SolveOptions.CacheOption) -> Moby_Buildkit_V1_CacheOptionsEntry {
        var entry = Moby_Buildkit_V1_CacheOptionsEntry()
        entry.type = option.type
        entry.attrs = option.attributes
        return entry
    }

    /// The client's half of the gateway: have the frontend run, give its result (or error) back.
    ///
    /// An error of the frontend comes out of `Control.Solve` as well, which is the one to throw.
    private func gateway() async throws -> Result<[String: [UInt8]], any Error> {
        let metadata: Metadata = [Self.buildIDKey: .string(reference)]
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
            // The build is over already; Control.Solve says how it ended.
        }
        return outcome
    }

    /// Has the node read sources now; it keeps them as long as the build lasts.
    private func read(_ sources: [Pb_Definition], _ metadata: Metadata) async throws {
        try await withThrowingTaskGroup(of: Void.self) { group in
            for source in sources {
                group.addTask {
                    var message = Moby_Buildkit_V1_Frontend_SolveRequest()
                    (message.definition, message.evaluate) = (source, true)
                    _ = try await connection.bridge.solve(message, metadata: metadata, options: NodeConnection.options)
                }
            }
            for try await _ in group {}
        }
    }

    private func frontendRequest() -> Moby_Buildkit_V1_Frontend_SolveRequest {
        var message = Moby_Buildkit_V1_Frontend_SolveRequest()
        message.frontend = request.frontend
        message.frontendOpt = request.attributes
        message.allowResultReturn = true
        message.allowResultArrayRef = true
        message.cacheImports = request.cacheImports.map { option in
            var entry = Moby_Buildkit_V1_Frontend_CacheOptionsEntry()
            entry.type = option.type
            entry.attrs = option.attributes
            return entry
        }
        return message
    }

    /// 25 characters, as BuildKit's own ids.
    package static func randomID() -> String {
        let characters = Array("0123456789abcdefghijklmnopqrstuvwxyz")
        return String((0..<idLength).map { _ in characters.randomElement() ?? "0" })
    }
}

internal import Admission
internal import CacheMap
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Execution
internal import Exporters
internal import Files
internal import Gossip
internal import ImageSource
internal import Interfaces
internal import LLB
internal import Logging
internal import OCI
internal import Snapshots
internal import Solver
internal import Tasks

/// Runs a build's exporters on its result.
struct Export: Sendable {
    /// Disk space that an export leaves free for records, logs and build contexts.
    private static let reserveBytes: UInt64 = 64 << 20

    let build: Build
    let caches: RemoteCacheExports
    private var node: Coordinator { build.node }

    /// Returns the exporter response for the client.
    func run(_ result: BuildResult) async throws -> [String: String] {
        var exporters = build.request.exporters
        let usesSession = build.request.usesSessionExporter
        var response = ExportInput.responseMetadata(of: result.metadata)
        try checkPlatforms(of: result)
        guard !exporters.isEmpty || usesSession else {
            try await build.evaluateAll(result)
            return response
        }
        if usesSession { exporters += try await exportersOfSession(for: result) }
        if case .none = result.references { exporters = [] }
        try checkCompatibility(of: exporters)
        let isLazy = !exporters.contains { readsLayers($0, of: result) }
        var trees = exporters.isEmpty ? [] : try await build.trees(of: result, lazily: isLazy)
        await build.noteRuns(of: result)
        let result = exporters.isEmpty ? result : try await ProvenanceWriter(build: build).attested(result)
        for (index, exporter) in exporters.map({ compatible($0, for: result) }).enumerated() {
            // The previous exporter may have found corrupt data and rebuilt the result.
            if index > 0 { trees = try await build.trees(of: result, lazily: isLazy) }
            // Transfers made while solving the trees are counted with their steps.
            let start: ContinuousClock.Instant = .now
            let (keys, moved) = try await TransferStats.counting { [trees] in
                try await export(exporter, index: index, trees, result)
            }
            build.progress.addExport(moved)
            let makesImage: Bool = ExporterRegistry.exporter(for: exporter.type)?.makesImage == true
            let items: [ExportInput.Item] = makesImage ? try Self.items(trees, result) : []
            build.progress.updateTimeline { notes in
                notes.exportSeconds += start.duration(to: .now).inSeconds
                for item in items {
                    notes.images[item.platform.description] = Assignment.Input(chain: item.chain, holders: item.holders)
                }
            }
            build.recordExport(index, keys)
            let saved = [response, keys].compactMap { $0[ImageDestinations.responseKey] }
            response.merge(keys) { $1 }
            if !saved.isEmpty { response[ImageDestinations.responseKey] = saved.joined(separator: ",") }
        }
        if usesSession { try await session().finishExport(response) }
        return response
    }

    /// Whether an output has all of the result's layers, unlike a push, which has those that its registry lacks.
    private func readsLayers(_ output: ExporterRequest, of result: BuildResult) -> Bool {
        guard let exporter = ExporterRegistry.exporter(for: output.type), exporter.type == .image else { return true }
        let metadata = exporter.metadata(result.metadata, overriddenBy: output.attributes)
        var input = ExportInput(items: [], metadata: metadata, attributes: output.attributes)
        try? input.findOwnHosts(node.savedImages.isOwn(host:))
        return (try? ImageDestinations(input).saves) ?? true
    }

    /// Asks the client's session for additional exporters, now that it can inspect the result.
    private func exportersOfSession(for result: BuildResult) async throws -> [ExporterRequest] {
        let references = result.allReferences.filter { !$0.isScratch }.map(\.id)
        let exporters = try await session().findExporters(metadata: result.metadata, references: references)
        try build.admit(exporters.reduce(into: OptionCheck()) { $0.add($1.attributes, of: .exporter) })
        return exporters.withRules(in: build.request.identity.scope)
    }

    private func export(
        _ output: ExporterRequest, index: Int, _ trees: [Build.Tree], _ result: BuildResult
    ) async throws -> [String: String] {
        guard let exporter = ExporterRegistry.exporter(for: output.type) else {
            throw BuildError("exporter \"\(output.type)\" could not be found; use one of \(ExporterRegistry.typeList)")
        }
        var result = result
        result.metadata = exporter.metadata(result.metadata, overriddenBy: output.attributes)
        return try await build.progress.around(exporter.stepName) { [result] vertex in
            let attributes = Self.attributes(of: output, in: build.request)
            let besideImage = build.request.exporters.contains {
                ExporterRegistry.exporter(for: $0.type)?.makesImage == true
            }
            for warning in exporter.warnings(for: attributes, metadata: result.metadata, besideImage: besideImage) {
                await build.warn(BuildWarning(vertex: vertex, short: warning))
            }
            let progress = build.progress.reporter(for: vertex)
            let charge = try await node.shares.share(of: .exports, for: build.request.identity).waitForOne(
                showing: progress)
            defer { charge.end() }
            return try await build.exporting(trees, of: result) { trees, isAfterCorruption in
                if isAfterCorruption { progress(.done("replacing corrupt data")) }
                let result = exporter.makesImage ? try await caches.inlining(result, of: trees) : result
                let trees = try await StatementReader(build: build).add(result, to: trees)
                var input = ExportInput(
                    items: try Self.items(trees, result), metadata: result.metadata, attributes: attributes,
                    isMultiPlatform: result.isMultiPlatform)
                input.delta.revocations = node.solver.records.invalidations.table.revocationGeneration(
                    in: build.request.identity.scope)
                input.delta.ignoresCache = build.request.attributes["no-cache"] == ""
                if exporter.type == .image {
                    try input.findOwnHosts(node.savedImages.isOwn(host:))
                    try await markIfSaved(&input)
                }
                let request = ExportRunner.Request(
                    build: build.request.identity, exporter: exporter, index: index, input: input,
                    session: build.request.session)
                return addingPullHost(to: try await place(request, trees, result, progress), progress)
            }
        }
    }

    /// Gives an image that is saved the access mark and the origins of all that the build has used so far.
    private func markIfSaved(_ input: inout ExportInput) async throws {
        guard try ImageDestinations(input).saves else { return }
        let (isSecret, images) = await node.solver.savedImageMark(of: build.id)
        input.saving.isSecret = isSecret
        input.saving.privateImages = images
        input.saving.origins = await origins().encoded
    }

    /// The origins of all that the build has used, and the build itself, which chooses the image's name and config.
    private func origins() async -> Lineage {
        var lineage = await node.solver.runs(of: build.id)
        lineage.markOrigin(
            build.request.identity, at: UnixTime.now(),
            after: node.solver.records.invalidations.table.revocationGeneration)
        return lineage.origins
    }

    /// Completes the references of saved images in an exporter's response, and prints them.
    private func addingPullHost(
        to response: [String: String], _ progress: OperationContext.Progress
    ) -> [String: String] {
        guard let names = response[ImageDestinations.responseKey] else { return response }
        let references = names.split(separator: ",").map { "\(node.savedImages.pullHost)/\($0)" }
        for reference in references { progress(.done("saved as " + reference)) }
        return response.merging([ImageDestinations.responseKey: references.joined(separator: ",")]) { $1 }
    }

    /// Runs one export at a holder of the layers or on this node.
    ///
    /// A push goes from a holder straight to the registry. Output for the client is produced here, unless this node
    /// lacks the disk space or, being rootless, the privileges to store the layers.
    private func place(
        _ request: ExportRunner.Request, _ trees: [Build.Tree], _ result: BuildResult,
        _ progress: @escaping OperationContext.Progress
    ) async throws -> [String: String] {
        let isPush = request.exporter.destination(request.input.attributes) == .registry
        let canDelegate =
            try (isPush || request.session != nil)
            && !trees.contains(where: \.tree.chain.isLazy)
            && request.exporter.canRunAtHolder(request.input, sharesLoopback: node.dialer.sharesLoopback)
        let selfID = node.dialer.selfID
        let holders: [PeerID] =
            if !canDelegate {
                []
            } else if isPush {
                Array((trees.first?.tree.holders.nodes ?? []).prefix { $0 != selfID })
            } else {
                trees.flatMap(\.tree.holders).nodes.filter { $0 != selfID }
            }
        if !holders.isEmpty, isPush || !hasDiskSpace(for: trees) {
            do {
                if let response = try await export(request, of: trees, by: holders, progress) { return response }
            } catch let error as BuildError where isPush {
                // This node may be the only one that reaches the registry.
                node.logger.info(
                    "a holder could not push an image; retrying on this node", metadata: ["error": "\(error)"])
            }
        }
        if isPush, trees.contains(where: { $0.tree.holders.contains(.bucket) }) {
            // The runner fetches only the layers that the registry lacks, but it cannot rebuild a lost result.
            let runner = await build.exportRunner(for: trees.flatMap(\.tree.chain.layers))
            do { return try await runner.run(request, progress: progress) } catch is LayersUnavailable {
                try Task.checkCancellation()
            }
        }
        let held = LayerPins(node.snapshots)
        defer { held.release() }
        var local = request
        do { local.input.items = try Self.items(try await build.fetch(trees, in: held), result) } catch {
            guard !isPush, FailureCause(of: error) == .node(.privileges),
                let response = try await export(request, of: trees, by: holders, progress)
            else { throw error }
            return response
        }
        // The fetch runs the steps of a lost result again, and they may find other files in their cache mounts.
        if request.exporter.type == .image, local.input.items.map(\.chain.id) != request.input.items.map(\.chain.id) {
            try await markIfSaved(&local.input)
        }
        return try await build.exportRunner(for: local.input.items.flatMap(\.chain.layers)).run(
            local, progress: progress)
    }

    /// Tries each holder in turn; returns the exporter response, or nil if none completed the export.
    private func export(
        _ request: ExportRunner.Request, of trees: [Build.Tree], by holders: [PeerID],
        _ progress: @escaping OperationContext.Progress
    ) async throws -> [String: String]? {
        for holder in holders where node.dialer.mayGetCredentials(holder) {
            do {
                let outcome = try await node.exports.export(request, at: holder, progress: progress)
                build.progress.addExport(outcome.moved)
                build.recordExport(at: holder)
                return outcome.response
            } catch let error as BuildError {
                throw error
            } catch {
                try Task.checkCancellation()
                node.logger.warning(
                    "export at a holder failed",
                    metadata: ["node": "\(node.dialer.name(of: holder))", "error": "\(error)"])
                // The holder may have found corrupt data and revoked the result that the next holder would export.
                if error is VertexFailure { try await build.checkCurrent(trees) }
            }
        }
        return nil
    }

    private func hasDiskSpace(for trees: [Build.Tree]) -> Bool {
        var missing: [LayerDescriptor] = []
        for layer in trees.flatMap(\.tree.chain.layers) where !missing.contains(layer) {
            if !node.snapshots.contains(layer.id) { missing.append(layer) }
        }
        guard !missing.isEmpty, let free = FileSystem.freeBytes(at: node.snapshots.root) else { return true }
        return free > UInt64(clamping: missing.totalBytes) + Self.reserveBytes
    }

    /// Returns a build's first image export, for which layers can be compressed before the build has ended.
    static func expected(by request: BuildRequest, at node: Coordinator) -> ExpectedExport? {
        for output in request.exporters {
            guard let exporter = ExporterRegistry.exporter(for: output.type), exporter.makesImage else { continue }
            let input = ExportInput(items: [], metadata: [:], attributes: attributes(of: output, in: request))
            return ExpectedExport(
                attributes: input.attributes,
                runsAtHolder: exporter.destination(input.attributes) == .registry
                    && (try? exporter.canRunAtHolder(input, sharesLoopback: node.dialer.sharesLoopback)) == true)
        }
        return nil
    }

    private static func attributes(of exporter: ExporterRequest, in request: BuildRequest) -> [String: String] {
        var attributes = exporter.attributes
        // An empty value disables the epoch, whatever the frontend found; non-numeric values are for the frontend.
        if attributes["source-date-epoch"] == nil,
            let epoch = request.attributes["build-arg:SOURCE_DATE_EPOCH"], epoch.isEmpty || Int64(epoch) != nil
        {
            attributes["source-date-epoch"] = epoch
        }
        return attributes
    }

    /// Orders the trees by the result's platform list.
    private static func items(_ trees: [Build.Tree], _ result: BuildResult) throws -> [ExportInput.Item] {
        let platforms = try ResultPlatforms(result.metadata).entries
        guard result.isMultiPlatform || platforms.count == 1 else {
            throw BuildError("cannot export multiple platforms without multi-platform enabled")
        }
        return try platforms.map { entry in
            guard let tree = trees.first(where: { !result.isMultiPlatform || $0.platform == entry.id }) else {
                throw BuildError("failed to find ref for ID \(entry.id)")
            }
            func metadata(_ key: String) -> [UInt8]? { result.metadata["\(key)/\(entry.id)"] ?? result.metadata[key] }
            return ExportInput.Item(
                id: entry.id, platform: entry.platform, chain: tree.tree.chain, holders: tree.tree.holders,
                config: metadata("containerimage.config"), baseConfig: metadata("containerimage.base.config"),
                statements: tree.statements)
        }
    }

    /// Rejects a result with invalid platforms, and warns if they differ from the requested ones.
    private func checkPlatforms(of result: BuildResult) throws {
        if case .none = result.references, result.metadata["refs.platforms"] == nil { return }
        if result.isMultiPlatform, result.metadata["refs.platforms"] == nil {
            throw BuildError("unable to export multiple refs, missing platforms mapping")
        }
        let platforms = try ResultPlatforms(result.metadata)
        // The result of a subrequest, such as an outline, has no platform.
        guard build.request.attributes["requestid"] == nil else { return }
        let standard = node.settings.platforms.first?.description
        let mismatch = platforms.mismatch(
            requested: build.request.attributes["platform"] ?? standard, isMultiPlatform: result.isMultiPlatform)
        if let mismatch { build.progress.warn("verifying the result's platforms", mismatch) }
    }

    private func session() throws -> any ClientSession {
        guard let session = build.request.session else {
            throw BuildError("this output needs a client session, but the build has none")
        }
        return session
    }

    /// Rejects exporter options that the requested BuildKit release lacked, and warns of behaviour that is not
    /// emulated.
    private func checkCompatibility(of exporters: [ExporterRequest]) throws(BuildError) {
        let version = build.request.compatibility
        try version.check(exporters)
        let hasGitSource = { (graph: DefinitionGraph) in graph.vertices.contains { $0.source?.isGit == true } }
        // That release made the files of git repositories world-writable.
        guard version == .release0_13, build.graphs.values.contains(where: hasGitSource) else { return }
        build.progress.warn(
            "reading the compatibility-version",
            "files of git repositories have mode 0644, not 0666 as with compatibility-version \(version.rawValue); "
                + "if the image digest matters, set their modes with COPY --chmod")
    }

    /// Applies the defaults of the requested BuildKit release to an exporter.
    private func compatible(_ exporter: ExporterRequest, for result: BuildResult) -> ExporterRequest {
        let hasAttestations = result.attestations.values.contains { !$0.isEmpty }
        return ExporterRequest(
            type: exporter.type,
            attributes: build.request.compatibility.attributes(of: exporter, hasAttestations: hasAttestations))
    }
}

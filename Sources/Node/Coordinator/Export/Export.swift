internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Execution
internal import Exporters
internal import Interfaces
internal import LLB
internal import Logging
internal import OCI
internal import Snapshots
internal import Solver
internal import Synchronization

/// Runs a build's exporters over its result.
struct Export: Sendable {
    let build: Build
    let node: Coordinator

    /// - Returns: the exporter response: the keys that clients read.
    func run(_ result: BuildResult) async throws -> [String: String] {
        var exporters = build.request.exporters
        let asksSession = build.request.asksSessionForExporters
        var response = ExportInput.responseMetadata(of: result.metadata)
        try checkPlatforms(of: result)
        guard !exporters.isEmpty || asksSession else {
            try await build.evaluateAll(result)
            return response
        }
        if asksSession { exporters += try await exportersOfSession(for: result) }
        if case .none = result.references { exporters = [] }
        try checkCompatibility(of: exporters)
        var trees = exporters.isEmpty ? [] : try await build.trees(of: result)
        let result = exporters.isEmpty ? result : try await ProvenanceWriter(build: build, node: node).attested(result)
        for (index, exporter) in exporters.map({ compatible($0, for: result) }).enumerated() {
            // The exporter before this one may have found damage, and had the result built again.
            if index > 0 { trees = try await build.trees(of: result) }
            // What fetches the trees counts itself.
            let (keys, moved) = try await TransferTally.counting { [trees] in
                try await export(exporter, index: index, trees, result)
            }
            build.progress.addExport(moved)
            build.noteExport(index, keys)
            response.merge(keys) { $1 }
        }
        if asksSession { try await session().finishExport(response) }
        return response
    }

    /// What the client wants once it can look at the result.
    private func exportersOfSession(for result: BuildResult) async throws -> [ExporterRequest] {
        let references = result.allReferences.filter { !$0.isScratch }.map(\.id)
        return try await session().findExporters(metadata: result.metadata, references: references).map {
            ExporterRequest(type: $0.type, attributes: $0.attributes)
        }
    }

    private func export(
        _ exporter: ExporterRequest, index: Int, _ trees: [Build.Tree], _ result: BuildResult
    ) async throws -> [String: String] {
        let name =
            switch exporter.type {
            case "image": "exporting to image"
            case "oci": "exporting to oci image format"
            case "docker": "exporting to docker image format"
            case "tar": "exporting to client tarball"
            case "local": "exporting to client directory"
            default:
                throw BuildError(
                    "exporter \"\(exporter.type)\" could not be found; use image, oci, docker, tar or local")
            }
        var result = result
        if ExporterOptions.isImage(exporter.type) {
            result.metadata = ExporterOptions.metadata(result.metadata, replacedBy: exporter.attributes)
        }
        let exported = result
        return try await build.progress.around(name) { vertex in
            let attributes = attributes(of: exporter)
            let remarks = ExporterOptions.remarks(
                exporter.type, attributes, metadata: exported.metadata,
                besideImage: build.request.exporters.contains { ExporterOptions.isImage($0.type) })
            for remark in remarks {
                await build.warn(BuildWarning(vertex: vertex, short: remark))
            }
            let progress: OperationContext.Progress = { [progress = build.progress] status in
                progress.status(of: vertex, status)
            }
            return try await DamagedData.retrying { isRetry in
                if isRetry { progress(.done("replacing corrupt data")) }
                let current = isRetry ? try await build.trees(of: exported) : trees
                return try await attempt(exporter, index, current, exported, progress)
            }
        }
    }

    private func attempt(
        _ exporter: ExporterRequest, _ index: Int, _ trees: [Build.Tree], _ result: BuildResult,
        _ progress: @escaping OperationContext.Progress
    ) async throws -> [String: String] {
        let trees = try await StatementReader(build: build, node: node).add(result, to: trees)
        if exporter.type == "image" { return try await push(exporter, trees, result, progress) }
        if let response = try await sendFromHolder(exporter, index, trees, result, progress) { return response }
        let held = LayerPins(node.snapshots)
        defer { held.release() }
        let fetched: [Build.Tree]
        do { fetched = try await build.fetch(trees, in: held) } catch {
            guard FailureCause(of: error) == .node(.privileges),
                let response = try await sendFromHolder(exporter, index, trees, result, progress, despiteRoom: true)
            else { throw error }
            return response
        }
        return try await send(exporter, try input(exporter, fetched, result), index, progress)
    }

    /// Sends what is on this node to the client.
    ///
    /// - Throws: `DamagedData` only before anything was sent.
    func send(
        _ exporter: ExporterRequest, _ input: ExportInput, _ index: Int, _ progress: @escaping OperationContext.Progress
    ) async throws -> [String: String] {
        let trees = input.items.map(\.chain)
        return switch exporter.type {
        case "tar": try await node.integrity.sending(trees) { try await tar(input, index, progress) }
        case "local": try await node.integrity.sending(trees) { try await directory(input, index, progress) }
        default: try await archive(exporter, input, index, progress)
        }
    }

    func attributes(of exporter: ExporterRequest) -> [String: String] {
        var attributes = exporter.attributes
        // An empty one says that there is none, whatever the frontend found; words are for the frontend.
        if attributes["source-date-epoch"] == nil,
            let epoch = build.request.attributes["build-arg:SOURCE_DATE_EPOCH"], epoch.isEmpty || Int64(epoch) != nil
        {
            attributes["source-date-epoch"] = epoch
        }
        return attributes
    }

    /// The trees in the order that the result gives its platforms.
    static func items(_ trees: [Build.Tree], _ result: BuildResult) throws -> [ImagePush.Item] {
        let platforms = try ResultPlatforms(result.metadata).entries
        guard result.isMultiPlatform || platforms.count == 1 else {
            throw BuildError("cannot export multiple platforms without multi-platform enabled")
        }
        return try platforms.map { entry in
            guard let tree = trees.first(where: { !result.isMultiPlatform || $0.platform == entry.id }) else {
                throw BuildError("failed to find ref for ID \(entry.id)")
            }
            func metadata(_ key: String) -> [UInt8]? { result.metadata["\(key)/\(entry.id)"] ?? result.metadata[key] }
            return ImagePush.Item(
                id: entry.id, platform: entry.platform, tree: tree.tree, config: metadata("containerimage.config"),
                baseConfig: metadata("containerimage.base.config"), statements: tree.statements)
        }
    }

    private func input(
        _ exporter: ExporterRequest, _ trees: [Build.Tree], _ result: BuildResult
    ) throws -> ExportInput {
        ExportInput(
            items: try Self.items(trees, result).map(\.exported), metadata: result.metadata,
            attributes: attributes(of: exporter), isMultiPlatform: result.isMultiPlatform)
    }

    /// Refuses a result whose platforms make no sense, and warns of one that was not asked for.
    private func checkPlatforms(of result: BuildResult) throws {
        if case .none = result.references, result.metadata["refs.platforms"] == nil { return }
        if result.isMultiPlatform, result.metadata["refs.platforms"] == nil {
            throw BuildError("unable to export multiple refs, missing platforms mapping")
        }
        let platforms = try ResultPlatforms(result.metadata)
        // The answer to a question about the build is for no platform.
        guard build.request.attributes["requestid"] == nil else { return }
        let standard = node.platforms.first?.description
        let mismatch = platforms.mismatch(
            requested: build.request.attributes["platform"] ?? standard, isMultiPlatform: result.isMultiPlatform)
        if let mismatch { build.progress.warn("verifying the result's platforms", mismatch) }
    }

    private func session() throws -> any ClientSession {
        guard let session = build.request.session else {
            throw BuildError("this output goes to the client, but the build has no client session")
        }
        return session
    }
}

extension Export {
    private func tar(
        _ input: ExportInput, _ index: Int, _ progress: @escaping OperationContext.Progress
    ) async throws -> [String: String] {
        let exporter = TreeExporter(
            snapshots: node.snapshots, content: node.blobs, workDirectory: node.exportDirectory, progress: progress)
        let response = ResponseBox()
        try await session().sendFile(exporter: index, metadata: [:]) { sink in
            response.set(try await exporter.exportTar(input, to: sink))
        }
        return response.value
    }

    private func directory(
        _ input: ExportInput, _ index: Int, _ progress: @escaping OperationContext.Progress
    ) async throws -> [String: String] {
        let session = try session()
        let exporter = TreeExporter(
            snapshots: node.snapshots, content: node.blobs, workDirectory: node.exportDirectory, progress: progress)
        try await exporter.withDirectory(input) { directory in
            progress(.started("copying files"))
            try await session.sendDirectory(exporter: index, directory) {
                progress(ProgressStatus("copying files", current: $0))
            }
            progress(.done("copying files"))
        }
        return input.responseMetadata
    }

    /// An image is made and pushed where its layers are; they do not pass through the home node.
    ///
    /// Without a cluster key they do: other nodes do not hear the client's login. They also do for a registry on this
    /// machine's loopback, and after a holder has failed: only this node may reach the registry.
    private func push(
        _ exporter: ExporterRequest, _ trees: [Build.Tree], _ result: BuildResult,
        _ progress: @escaping OperationContext.Progress
    ) async throws -> [String: String] {
        let request = ImagePush.Request(
            build: build.request.identity, items: try Self.items(trees, result), attributes: attributes(of: exporter),
            metadata: result.metadata, isMultiPlatform: result.isMultiPlatform, session: build.request.session)
        let input = ExportInput(
            items: [], metadata: request.metadata, attributes: request.attributes,
            isMultiPlatform: request.isMultiPlatform)
        let isDelegable = try node.givesSecrets && (!input.pushesToLoopback() || node.dialer.sharesLoopback)
        let holders = isDelegable ? (trees.first?.tree.holders ?? []).prefix { $0 != node.dialer.selfID } : []
        do {
            if let response = try await export(request, of: trees, by: Array(holders), progress) { return response }
        } catch let error as BuildError {
            node.logger.info("a holder could not push an image; this node tries", metadata: ["error": "\(error)"])
        }
        let held = LayerPins(node.snapshots)
        defer { held.release() }
        var local = request
        local.items = try Self.items(try await build.fetch(trees, in: held), result)
        let outcome = try await node.pushes.push.run(local, progress: progress)
        build.progress.addExport(outcome.moved)
        return outcome.response
    }

    private func archive(
        _ request: ExporterRequest, _ input: ExportInput, _ index: Int, _ progress: @escaping OperationContext.Progress
    ) async throws -> [String: String] {
        let exporter = node.pushes.push.exporter(for: build.request.session, progress: progress)
        let kind = ImageExporter.Kind(rawValue: request.type) ?? .oci
        let image = try await node.fetcher.packing(input.items.map(\.chain), progress) {
            let image = try await exporter.assemble(input, kind: kind)
            try await exporter.requireAll(image)
            return image
        }
        let session = try session()
        if try !input.flag("tar", default: true) {
            try await exporter.exportContent(image, to: session.contentStore("export"))
        } else {
            try await session.sendFile(exporter: index, metadata: image.response) { sink in
                try await exporter.exportArchive(image, kind: kind, to: sink)
            }
        }
        return image.response.merging(input.responseMetadata) { own, _ in own }
    }
}

/// Carries a value out of the closure that writes an export.
private final class ResponseBox: Sendable {
    private let state = Mutex<[String: String]>([:])

    func set(_ response: [String: String]) { state.withLock { $0 = response } }
    var value: [String: String] { state.withLock { $0 } }
}

internal import CacheMap
internal import CacheRecords
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Contexts
internal import Foundation
internal import GitSource
internal import GoFormats
internal import ImageSource
internal import Interfaces
internal import LLB
internal import OCI
internal import Snapshots
internal import Solver
internal import Synchronization
internal import Tasks
internal import Transfer

/// Resolves sources to cache keys on the coordinator, which has the client's session.
///
/// Directories, OCI layouts and downloads are read right away. Images are keyed by digest and pulled where they are
/// needed.
struct SourceIdentification: SourceResolver {
    var metadata: SourceMetadata
    let local: LocalSources
    let contents: ContentDigests
    let dialer: any PeerDialer
    let records: RecordIndex
    let disk: GarbageCollector
    /// The most attempts if a snapshot is evicted right after it was created or found.
    private static let attemptsMax = 3

    private var scope: CacheScope { metadata.build?.scope ?? .root }

    func serving(_ build: BuildIdentity) -> SourceIdentification {
        var copy = self
        copy.metadata = metadata.serving(build)
        return copy
    }

    func digest(_ tree: Assignment.Input, _ selections: [ContentSelection]) async throws -> Digest {
        try await contents.digest(tree, selections)
    }

    func lazyLayers(of vertex: Vertex, session: (any StepSession)?) async throws -> LayerChain? {
        guard let source = vertex.source, let name = source.imageName else { return nil }
        return try await metadata.images.lazyLayers(
            of: Reference(parsing: name), platform: vertex.platform ?? .host,
            attributes: ImageAttributes(attributes: source.attrs), credentials: metadata.credentials(of: session))
    }

    func load(
        _ lazy: LayerChain, session: (any StepSession)?, progress: @escaping OperationContext.Progress
    ) async throws -> LayerChain {
        guard let blob = lazy.layers.last?.blob,
            let access = metadata.images.access(toOriginOf: blob, credentials: metadata.credentials(of: session))
        else { throw LazyLayerError() }
        let layers = lazy.layers.compactMap { layer in layer.blob.flatMap { blob in layer.diffID.map { (blob, $0) } } }
        return try await access.load(layers, progress: progress).created(at: lazy.layers.map(\.created))
    }

    func identify(
        _ vertex: Vertex, for reader: SourceClients, progress: @escaping OperationContext.Progress
    ) async throws -> SourceIdentity {
        try await CoordinatorDiskFullError.explaining("the build's sources", at: contents.snapshots.root) {
            try await identity(of: vertex, for: reader, progress: progress)
        }
    }

    private func identity(
        of vertex: Vertex, for reader: SourceClients, progress: @escaping OperationContext.Progress
    ) async throws -> SourceIdentity {
        guard let source = vertex.source else {
            throw VertexFailure("invalid LLB: op \(vertex.digest) is not a source")
        }
        let parts = source.identifier.split(separator: "://", maxSplits: 1, omittingEmptySubsequences: false)
        let scheme = parts.first.map(String.init) ?? ""
        let name = parts.count > 1 ? String(parts[1]) : ""
        switch scheme {
        case "docker-image": return try await image(name, source, vertex, reader, progress)
        case "local": return try await directory(name, source, reader, progress)
        case "oci-layout": return try await layout(name, source, vertex, reader, progress)
        case "http", "https": return try await download(source, reader, progress)
        case "git": return try await repository(source, reader, progress)
        case "docker-image+blob", "oci-layout+blob": return try await blob(source, reader, progress)
        default:
            throw VertexFailure(
                "source \"\(source.identifier)\" has an unsupported scheme; "
                    + "use docker-image, oci-layout, local, git, http or https")
        }
    }

    private func image(
        _ name: String, _ source: Pb_SourceOp, _ vertex: Vertex, _ reader: SourceClients,
        _ progress: @escaping OperationContext.Progress
    ) async throws -> SourceIdentity {
        let reference = try Reference(parsing: name)
        let platform = vertex.platform ?? .host
        let limit = source.attrs["image.layerlimit"] ?? ""
        let digest = try await metadata.images.digest(
            of: reference, credentials: metadata.credentials(of: reader.owner))
        // Checked here, where the image still has the name from the definition.
        let attributes = try ImageAttributes(attributes: source.attrs)
        try attributes.check(digest, of: reference.description)
        // The key finds results of the image from any repository, so it must not be known any earlier.
        let isSupplied = try await disk.retryingOnDiskFull(progress) {
            try await metadata.images.verifyLayers(
                digest, of: reference, platform: platform, attributes: attributes,
                credentials: metadata.credentials(of: reader.clients), progress: progress)
        }
        let identity = [digest.description, platform.description, limit, source.attrs["image.checksum"] ?? ""]
        // The layers of a saved image name no registry, so its results must not replace those of a pushed copy.
        let kind = metadata.images.saved.isOwn(host: reference.host) ? "saved-image" : "image"
        var found = SourceIdentity(key: CacheKeyDerivation.sourceKey(kind: kind, identity: identity))
        let pinned = Reference(host: reference.host, repository: reference.repository, digest: digest)
        let saved = try await metadata.images.savedImage(pinned, credentials: metadata.credentials(of: reader.owner))
        var named = reference
        named.digest = digest
        // Other nodes may not know the host as the cluster's own.
        if saved != nil { named.host = SavedImageSettings.builtInName }
        if named != reference { found.pinnedIdentifier = Pb_SourceOp.registryScheme + named.description }
        found.isSecret = saved?.isSecret ?? false
        found.origins = try Lineage(decoding: saved?.origins ?? [])
        found.remoteSources = metadata.remoteSources(ofImage: pinned, saved: saved)
        guard saved == nil else { return found }
        let (images, credentials) = (metadata.images, metadata.credentials(of: reader.clients))
        let proof = Lineage.marker("image that a repository has supplied", "\(pinned.name) \(found.key.digest)")
        let content = RemoteSource(contentOf: found.key) { [records] in
            guard credentials.scope.isRoot || images.hasMirrors(reference) else { return isSupplied }
            let hasProofs = await images.hasSupplied(
                digest, of: reference, platform: platform, attributes: attributes, credentials: credentials)
            guard records.bucket != nil, !images.hasMirrors(reference) else { return hasProofs }
            // A node that gets the image from the bucket has no proofs, so a record stands for them.
            guard hasProofs else { return await records.find(proof, accepts: { $0.isKeyOnly }) != nil }
            try? await records.add(keyOnly: [(FoundRecord(keyOnly: proof, lineage: Lineage()), "pull of \(pinned)")])
            return true
        }
        found.remoteSources.append(content)
        return found
    }

    private func directory(
        _ name: String, _ source: Pb_SourceOp, _ reader: SourceClients,
        _ progress: @escaping OperationContext.Progress
    ) async throws -> SourceIdentity {
        guard let session = reader.owner else {
            throw VertexFailure("no local sources enabled: the build has no client session")
        }
        let attributes = source.attrs
        var request = DirectoryRequest(
            name: SourceSession(of: source)?.name(of: name) ?? name,
            includePatterns: try Self.list(attributes["local.includepattern"]),
            excludePatterns: try Self.list(attributes["local.excludepatterns"]),
            followPaths: try Self.list(attributes["local.followpaths"]),
            comparison: attributes["local.differ"] == "none" || reader.ignoresCache ? .none : .metadata)
        request.contentPatterns = try Self.contentPatterns(attributes)
        let label = "transferring \(name):"
        let received = Mutex<Int64>(0)
        let hint = attributes["local.sharedkeyhint"] ?? ""
        let chain = try await pinnedSnapshot(for: reader, progress) { [request] in
            try await local.tree(
                request, hint: hint, session: session, scope: scope, canFailOver: reader.canFailOver, waits: progress
            ) { bytes in
                received.withLock { $0 = bytes }
                progress(ProgressStatus(label, action: "transferring", current: bytes))
            }
        }
        // The last status has the total, because slow clients may miss earlier ones.
        progress(ProgressStatus(label, action: "transferring", current: received.withLock { $0 }, isDone: true))
        records.recordUse(of: chain, .localSource, "local source for \(name)")
        return try contentIdentity(of: chain, kind: "local")
    }

    /// Frees disk space, creates a snapshot with `make`, and pins it until the solver has it.
    ///
    /// It retries if an existing snapshot is evicted at that moment or has a corrupt manifest.
    private func pinnedSnapshot(
        for reader: SourceClients, _ progress: @escaping OperationContext.Progress,
        _ make: () async throws -> LayerChain
    ) async throws -> LayerChain {
        await disk.reclaimSpace()
        for _ in 0..<Self.attemptsMax {
            let chain = try await disk.retryingOnDiskFull(progress, for: make)
            guard reader.held.hold(chain.layers.map(\.id)) else { continue }
            do {
                _ = try await contents.fetcher.integrity.checking {
                    try chain.layers.map { try contents.snapshots.manifest(of: $0.id) }
                }
                return chain
            } catch is CorruptDataError { continue }
        }
        throw VertexFailure(
            "the source's snapshot was evicted from this node \(Self.attemptsMax) times; try again")
    }

    /// The patterns of the files to transfer in a metadata-only transfer; nil for a normal transfer.
    private static func contentPatterns(_ attributes: [String: String]) throws -> [String]? {
        let text = attributes["local.metadatatransfer"] ?? "false"
        guard let isEnabled = GoBool.parse(text) else {
            throw VertexFailure("invalid source attribute local.metadatatransfer=\(text): use true or false")
        }
        return isEnabled ? try list(attributes["local.metadatatransferexclude"]) : nil
    }

    /// Keys a local snapshot by its content, and by its modification time if one is given.
    private func contentIdentity(of chain: LayerChain, kind: String, time: Int64? = nil) throws -> SourceIdentity {
        let digest = try contents.digest(chain, [ContentSelection(path: "/")])
        let identity = [digest.description] + (time.map { [String($0)] } ?? [])
        return SourceIdentity(
            key: CacheKeyDerivation.sourceKey(kind: kind, identity: identity),
            result: VertexResult(outputs: [chain], holders: [.node(dialer.selfID)]))
    }

    private func layout(
        _ name: String, _ source: Pb_SourceOp, _ vertex: Vertex, _ reader: SourceClients,
        _ progress: @escaping OperationContext.Progress
    ) async throws -> SourceIdentity {
        guard let session = reader.owner, let digest = Reference.layoutDigest(name) else {
            throw VertexFailure("oci-layout://\(name) needs a client session and a digest after @")
        }
        let platform = vertex.platform ?? .host
        let blobs = session.layout(of: source, named: source.identifier)
        // A client that does not have the image must not get it from the cache.
        try await metadata.layouts.verifyAccess(digest, in: blobs)
        let key = CacheKeyDerivation.sourceKey(
            kind: "oci-layout",
            identity: [digest.description, platform.description, source.attrs["oci.layerlimit"] ?? ""])
        let attributes = try ImageAttributes(attributes: source.attrs, isLayout: true)
        var found = SourceIdentity(key: key)
        let content = RemoteSource(contentOf: key) { [layouts = metadata.layouts, scope] in
            guard scope.isRoot else { return true }
            return await layouts.hasSupplied(digest, platform: platform, attributes: attributes, in: blobs)
        }
        found.remoteSources = [content]
        if let record = records.local(key.scoped(scope)) {
            for case let chain? in record.result.outputs {
                await metadata.layouts.restoreBlobs(of: chain, from: blobs, progress: progress)
            }
            found.result = record.result
            return found
        }
        let chain = try await pinnedSnapshot(for: reader, progress) {
            try await metadata.layouts.verifyLayers(
                digest, platform: platform, attributes: attributes, in: blobs, scope: scope, progress: progress)
            return try await metadata.layouts.fetch(
                digest, platform: platform, attributes: attributes, in: blobs, scope: scope, progress: progress)
        }
        await metadata.layouts.restoreBlobs(of: chain, from: blobs, progress: progress)
        let result = VertexResult(outputs: [chain], holders: [.node(dialer.selfID)])
        found.result = result
        guard !reader.isDryRun else { return found }
        try await records.add(
            FoundRecord(canonicalKey: key, result: result, scope: scope), key: key.scoped(scope),
            aliases: [], cost: 0, name: vertex.name)
        return found
    }

    private func download(
        _ source: Pb_SourceOp, _ reader: SourceClients, _ progress: @escaping OperationContext.Progress
    ) async throws -> SourceIdentity {
        let isUpload = source.identifier.hasPrefix("http://buildkit-session/")
        let attributes = try HTTPAttributes(attributes: source.attrs)
        let (file, hadCredentials) = try await metadata.downloads.identify(
            source.identifier, attributes: attributes,
            context: OperationContext(
                session: isUpload ? reader.owner : reader.clients, build: metadata.build, progress: progress),
            sessions: reader.sessions)
        let chain = try await pinnedSnapshot(for: reader, progress) { try await metadata.downloads.tree(of: file) }
        records.recordUse(of: chain, .regular, "http url \(URLCredentials.removed(from: source.identifier))")
        // The time is not content: a `COPY` of the same bytes still hits the cache, a use of the whole snapshot does
        // not.
        var found = try contentIdentity(of: chain, kind: "http", time: file.modified)
        if hadCredentials { found.remoteSources = [metadata.remoteSource(of: file, at: source.identifier, attributes)] }
        return found
    }

    private func blob(
        _ source: Pb_SourceOp, _ reader: SourceClients, _ progress: @escaping OperationContext.Progress
    ) async throws -> SourceIdentity {
        let digest = try await metadata.receiveBlob(source.identifier, of: source, reader.owner, progress)
        let attributes = try HTTPAttributes(attributes: source.attrs)
        let file = HTTPFile(
            digest: digest,
            filename: HTTPFile.name(attribute: attributes.filename, disposition: nil, url: "file:///" + digest.hex),
            mode: attributes.mode, uid: attributes.uid, gid: attributes.gid)
        let chain = try await pinnedSnapshot(for: reader, progress) { try await metadata.downloads.tree(of: file) }
        var found = try contentIdentity(of: chain, kind: "http")
        found.remoteSources = try metadata.remoteSources(ofBlob: digest, source.identifier)
        return found
    }

    private static func list(_ json: String?) throws -> [String] {
        guard let json else { return [] }
        return try JSONDecoder().decode([String].self, from: Data(json.utf8))
    }
}

/// Authorises images and git repositories for each build.
///
/// Vertices and cache records are shared between builds. Each build therefore proves its own access to a source before
/// it shares anything.
extension SourceIdentification {
    /// Resolves all images and git refs of a graph with the build's own credentials, except those that its session has
    /// resolved already.
    ///
    /// - Returns: the repositories that have admitted the build.
    /// - Throws: `SolveFailure` for the first source that is denied.
    func authorize(
        _ graph: DefinitionGraph, session: (any ClientSession)?, progress: BuildProgress
    ) async throws -> [SourceID] {
        let sources = graph.vertices.filter { $0.source?.imageName != nil || $0.source?.isGit == true }
        let proofs = try await sources.concurrentMap { try await authorize($0, session: session, progress: progress) }
        return proofs.flatMap(\.self)
    }

    private func authorize(
        _ vertex: Vertex, session: (any ClientSession)?, progress: BuildProgress
    ) async throws -> [SourceID] {
        let report: OperationContext.Progress = { status in
            progress.begin(vertex.digest)
            progress.status(of: vertex.digest, status)
        }
        do {
            if let source = vertex.source, source.isGit {
                let (request, revision) = try await metadata.revision(of: source, session, report)
                return try metadata.remoteSources(of: revision, request).compactMap(\.proof)
            }
            guard let source = vertex.source, let name = source.imageName else { return [] }
            let reference = try Reference(parsing: name)
            _ = try await metadata.images.digest(
                of: reference, mode: ImageResolveMode(attribute: source.attrs["image.resolvemode"]),
                credentials: metadata.credentials(of: session), progress: report)
            return try await metadata.proofs(ofImage: reference, session)
        } catch {
            try Task.checkCancellation()
            progress.begin(vertex.digest)
            progress.complete(vertex.digest, isCached: false, error: "\(error)")
            throw SolveFailure(vertex: vertex.digest, failure: VertexFailure("\(error)"))
        }
    }
}

/// Git repositories.
///
/// The coordinator resolves the commit, which keys the snapshot in the whole cluster, and fetches it unless another
/// node has it.
extension SourceIdentification {
    private func repository(
        _ source: Pb_SourceOp, _ reader: SourceClients, _ progress: @escaping OperationContext.Progress
    ) async throws -> SourceIdentity {
        let request = try GitRequest(identifier: source.identifier, attributes: source.attrs)
        let found = try await metadata.repositories.identify(
            request,
            context: OperationContext(session: reader.clients, build: metadata.build, progress: progress),
            sessions: reader.sessions)
        let key = Self.key(of: found, request)
        metadata.repositories.cache(found, as: "\(key.scoped(scope))")
        var identity = SourceIdentity(key: key)
        identity.remoteSources = try metadata.remoteSources(of: found, request)
        return identity
    }

    private static func key(of revision: GitRevision, _ request: GitRequest) -> CacheKey {
        CacheKeyDerivation.sourceKey(kind: "git", identity: revision.identity(of: request))
    }

    /// Returns the object that the ref of a Git source had when it got `key`.
    ///
    /// The ref may have moved since, and the cache record must never hold another commit's files.
    func revision(of vertex: Vertex, key: CacheKey, session: (any ClientSession)?) async -> GitRevision? {
        guard let source = vertex.source, source.isGit else { return nil }
        if let known = metadata.repositories.cachedRevision(as: "\(key.scoped(scope))") { return known }
        let context = OperationContext(session: session, build: metadata.build)
        guard let request = try? GitRequest(identifier: source.identifier, attributes: source.attrs),
            let found = try? await metadata.repositories.identify(request, context: context)
        else { return nil }
        return Self.key(of: found, request) == key ? found : nil
    }
}

extension Vertex {
    /// Whether it is a source that only the coordinator can read.
    ///
    /// Resolving it also produces its result.
    var isReadByCoordinator: Bool { source.map { $0.imageName == nil && !$0.isGit } ?? false }

    /// The operation's platform; nil if it has none.
    var platform: Platform? {
        guard operation.hasPlatform, !operation.platform.architecture.isEmpty else { return nil }
        return Platform(operation.platform)
    }
}

/// The client sessions for which a source is read.
package struct SourceClients: Sendable {
    /// The session that provides the directory, layout or upload; nil if the build has none.
    var owner: (any ClientSession)?
    /// The combined session of all builds that share the source, for credentials and secrets; nil if there is none.
    var clients: (any StepSession)?
    /// The same sessions individually; a resolution for one of them applies to all.
    var sessions: [any StepSession] = []
    /// Pins the source's snapshot until the solver has it.
    let held: LayerPins
    /// Whether the source must get no cache record.
    var isDryRun = false
    /// Whether the build, the source or a step that reads it ignores the cache.
    var ignoresCache = false
    /// Whether the client would continue at another node if this one failed.
    var canFailOver = false
}

/// The session that a source names is not open.
///
/// Another client's directory of the same name must not be used instead.
struct SourceSessionMissingError: Error, CustomStringConvertible {
    var source: String
    var session: String

    var description: String {
        "no active session for \(session): the client that provides \(source) has disconnected or is connected to another node; "
            + "build linked targets in one call, on one node"
    }
}

internal import ClusterModel
package import GitSource
package import ImageSource
internal import Interfaces
internal import LLB
internal import OCI
internal import Solver

/// Resolves source metadata for frontends and clients without building: an image's digest and config, or a ref's
/// commit.
package struct SourceMetadata: Sendable {
    let images: RegistryImageSource
    let layouts: OCILayoutSource
    let downloads: HTTPSource
    let repositories: GitSource
    /// The build for which sources are read; set by `serving`.
    var build: BuildIdentity?

    package init(images: RegistryImageSource, layouts: OCILayoutSource, downloads: HTTPSource, repositories: GitSource)
    {
        self.images = images
        self.layouts = layouts
        self.downloads = downloads
        self.repositories = repositories
    }

    /// Returns a copy that reads sources in a build's cache scope.
    func serving(_ build: BuildIdentity) -> SourceMetadata {
        var copy = self
        copy.build = build
        return copy
    }

    func credentials(of session: (any StepSession)?) -> SessionCredentials {
        SessionCredentials(session, of: build)
    }

    func resolve(
        _ source: Pb_SourceOp, platform: Platform, resolveMode: String, needsConfig: Bool,
        session: (any ClientSession)?,
        progress: @escaping OperationContext.Progress = { _ in }
    ) async throws -> ResolvedSource {
        let parts = source.identifier.split(separator: "://", maxSplits: 1, omittingEmptySubsequences: false)
        let name = parts.count > 1 ? String(parts[1]) : ""
        switch parts.first {
        case "docker-image":
            let reference = try Reference(parsing: name)
            let mode = resolveMode.isEmpty ? source.attrs["image.resolvemode"] : resolveMode
            let image = try await images.resolve(
                reference, platform: platform, mode: ImageResolveMode(attribute: mode),
                credentials: credentials(of: session), progress: progress)
            return ResolvedSource(source: source, digest: image.digest, config: image.config)
        case "oci-layout":
            guard let session, let digest = Reference.layoutDigest(name) else {
                throw BuildError("\(source.identifier): needs a client session and a digest after @")
            }
            let blobs = session.layout(of: source, named: source.identifier)
            try await layouts.verifyAccess(digest, in: blobs)
            let image = try await layouts.resolve(digest, platform: platform, in: blobs, scope: build?.scope ?? .root)
            return ResolvedSource(source: source, digest: image.digest, config: image.config)
        case "http", "https":
            let file = try await downloads.preview(
                source.identifier, attributes: try HTTPAttributes(attributes: source.attrs),
                context: OperationContext(session: session, build: build, progress: progress))
            var resolved = ResolvedSource(source: source, digest: file.digest, config: [])
            resolved.filename = file.filename
            resolved.modified = file.modified
            return resolved
        case "git":
            return try await repository(source, needsObjects: needsConfig, session, progress)
        default: return ResolvedSource(source: source, digest: nil, config: [])
        }
    }

    private func repository(
        _ source: Pb_SourceOp, needsObjects: Bool, _ session: (any ClientSession)?,
        _ progress: @escaping OperationContext.Progress
    ) async throws -> ResolvedSource {
        let (request, revision) = try await revision(of: source, session, progress)
        let context = OperationContext(session: session, build: build, progress: progress)
        var commit = ResolvedSource.Commit(ref: revision.ref, object: revision.object, commit: revision.commit)
        var resolved = ResolvedSource(source: source, digest: nil, config: [])
        if needsObjects {
            let objects = try await repositories.objects(of: revision, request, context: context)
            commit.commitObject = objects.commit.bytes
            commit.tagObject = objects.tag?.bytes ?? []
            resolved.modified = objects.commit.committed
        }
        resolved.commit = commit
        return resolved
    }

    /// Resolves a git ref with the client's credentials, after fetching the bundle if the source names one.
    func revision(
        of source: Pb_SourceOp, _ session: (any ClientSession)?, _ progress: @escaping OperationContext.Progress
    ) async throws -> (GitRequest, GitRevision) {
        let request = try GitRequest(identifier: source.identifier, attributes: source.attrs)
        if let bundle = request.bundle { _ = try await receiveBlob(bundle.identifier, of: source, session, progress) }
        let context = OperationContext(session: session, build: build, progress: progress)
        return (request, try await repositories.resolve(request, context: context))
    }

    /// Fetches a blob into the content store, from a registry or from the client's layout that `source` names.
    ///
    /// `identifier` is `docker-image+blob://REPOSITORY@DIGEST` or `oci-layout+blob://STORE@DIGEST`.
    func receiveBlob(
        _ identifier: String, of source: Pb_SourceOp, _ session: (any ClientSession)?,
        _ progress: @escaping OperationContext.Progress
    ) async throws -> Digest {
        let name = identifier.split(separator: "://", maxSplits: 1).last.map(String.init) ?? ""
        guard let digest = Reference.layoutDigest(name) else {
            throw VertexFailure("\(identifier) needs a digest after @")
        }
        if identifier.hasPrefix("oci-layout") {
            guard let session else { throw VertexFailure("\(identifier) needs a client session") }
            try await layouts.receive(digest, from: session.layout(of: source, named: identifier), progress: progress)
        } else {
            try await images.receive(
                digest, of: try Reference(parsing: name), credentials: credentials(of: session), progress: progress)
        }
        return digest
    }

    /// Adds the data for signature verification: an image's attestation chain, or another hash of a download.
    func addVerificationData(
        for query: SourceQuery, to resolved: inout ResolvedSource, session: (any ClientSession)?
    ) async throws {
        let source = query.source
        if let types = query.attestedTypes, let name = source.imageName {
            let mode = query.resolveMode.isEmpty ? source.attrs["image.resolvemode"] : query.resolveMode
            let chain = try await images.attestationChain(
                of: try Reference(parsing: name), platform: query.platform ?? .host,
                mode: ImageResolveMode(attribute: mode), predicateTypes: types,
                credentials: credentials(of: session))
            // The tag may have moved, and another image's attestations must not be attributed to this one.
            guard chain.root == resolved.digest else {
                throw BuildError(
                    "attestation chain root digest \(chain.root) does not match image digest "
                        + "\(resolved.digest?.description ?? "none"): \(name) has changed in the meantime; rerun the build"
                )
            }
            resolved.attestations = chain
        }
        if let request = query.hashRequest, source.isHTTP {
            // So far a checksum in the definition was trusted; now the bytes are needed.
            let file = try await downloads.resolve(
                source.identifier, attributes: try HTTPAttributes(attributes: source.attrs),
                context: OperationContext(session: session, build: build))
            resolved.digest = file.digest
            resolved.filename = file.filename
            resolved.modified = file.modified
            resolved.hash = try await downloads.hash(of: file, as: request)
        }
    }
}

extension ClientSession {
    /// The blobs of the client's OCI layout that a source names; `name` appears in errors.
    func layout(of source: Pb_SourceOp, named name: String) -> SessionBlobs {
        SessionBlobs(contentStore("oci:" + (source.attrs["oci.store"] ?? "")), name: name)
    }
}

extension Reference {
    /// Parses the digest in `NAME[:tag]@sha256:…`; a layout's name need not be a valid image name.
    static func layoutDigest(_ text: String) -> Digest? {
        text.split(separator: "@", maxSplits: 1).last.flatMap { Digest(String($0)) }
    }
}

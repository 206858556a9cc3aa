internal import ClusterModel
internal import ContentStore
internal import Foundation
internal import GoFormats
package import ImageSource
package import Interfaces
package import OCI
package import Registry
internal import Snapshots
internal import Synchronization
internal import Telemetry
internal import Transfer

/// Assembles images on a node that holds their layers, for the `image`, `oci` and `docker` exporters.
///
/// The same input produces the same digests on every node: timestamps come from the layers, archives are canonical,
/// compression is deterministic, and base layers keep their blobs.
package struct ImageWriter: Sendable {
    /// The attributes that all image exporters support.
    static let attributes: Set = [
        "name", "oci-mediatypes", "oci-artifact", "attestation-inline", "source-date-epoch", "compression",
        "compression-level", "force-compression", "rewrite-timestamp", "prefer-nondist-layers", DeltaExport.attribute,
    ]
    /// Docker's classic image store refuses more layers (dockerd 20.10 and 28.5).
    static let dockerLayersMax = 125

    let loader: ImageLoader
    let registry: RegistryClient
    let credentials: any CredentialSource
    let blobFetcher: FetchBlob?
    /// The places that may have each blob of a lazy layer.
    ///
    /// Only they can give access to a stored copy.
    let lazySources: [Digest: [BlobAccess]]
    let progress: OperationContext.Progress
    var delta: DeltaExport?
    private let verified = VerifiedBlobs()

    var content: ContentStore { loader.content }

    /// Creates a writer for one client.
    ///
    /// The client's `credentials` are used for pushes and to pull missing base layers. `blobFetcher` is tried before
    /// the registry.
    package init(
        loader: ImageLoader, registry: RegistryClient, credentials: any CredentialSource,
        blobFetcher: FetchBlob? = nil, lazySources: [Digest: [BlobAccess]] = [:],
        progress: @escaping OperationContext.Progress = { _ in }
    ) {
        self.loader = loader
        self.registry = registry
        self.credentials = credentials
        self.blobFetcher = blobFetcher
        self.lazySources = lazySources
        self.progress = progress
    }

    /// Packs the layers and writes the configs, manifests and index to the content store.
    ///
    /// Blobs of base layers may still be missing afterwards; they are fetched when the image is pushed or sent.
    /// For `packed`, see `LayerPacker`.
    func assemble(
        _ input: ExportInput, kind: ExporterType,
        packed: @escaping @Sendable (Descriptor) -> Void = { _ in }
    ) async throws -> AssembledImage {
        guard !input.items.isEmpty else { throw ExportError.result("there is no result to export as an image") }
        guard kind != .docker || !input.isMultiPlatform else {
            throw ExportError.result(
                "docker exporter does not currently support exporting manifest lists; export one platform, "
                    + "use type=oci, or --load into Docker's containerd image store"
            )
        }
        let usesOCITypes = try input.flag("oci-mediatypes", default: true)
        let compression = try LayerCompression(attributes: input.attributes)
        guard usesOCITypes || compression.algorithm != .estargz else {
            throw ExportError.result(
                "exporter option \"compression=estargz\" conflicts with \"oci-mediatypes=false\"; remove one of them")
        }
        let packer = LayerPacker(
            loader: loader, compression: compression,
            isForced: try input.flag("force-compression", default: false),
            usesOCITypes: usesOCITypes, keepsForeignLayers: try input.flag("prefer-nondist-layers", default: false),
            packed: packed)
        let hasIndex = try input.hasIndex(kind)
        let annotations = try ImageAnnotations(input)
        try annotations.check(input, usesOCITypes: usesOCITypes, hasIndex: hasIndex)
        guard usesOCITypes || !hasIndex || input.items.allSatisfy(\.statements.isEmpty) else {
            throw ExportError.result("cannot export attestations with \"oci-mediatypes=false\"")
        }
        let names = try input.names()
        var parts: [AssembledImage.Part] = []
        var created: String?
        for item in input.items {
            var made = try await part(item, of: input, packer: packer, annotations: annotations)
            if hasIndex { made.part.attestation = try await attest(made.part, item, of: input, names: names) }
            parts.append(made.part)
            created = created ?? made.created
        }
        var root = parts[0].manifest
        if hasIndex {
            root = try writeIndex(parts, usesOCITypes: usesOCITypes, annotations: annotations)
        } else {
            root.annotations = annotations.annotations(.manifestDescriptor, for: root.platform).nonEmpty
        }
        return AssembledImage(root: root, parts: parts, isIndex: hasIndex, names: names, created: created)
    }

    private func part(
        _ item: ExportInput.Item, of input: ExportInput, packer: LayerPacker, annotations: ImageAnnotations
    ) async throws -> (part: AssembledImage.Part, created: String?) {
        progress(.started("exporting layers"))
        let epoch = try input.epoch(for: item)
        let rewritesTimes = try input.flag("rewrite-timestamp", default: false)
        let base = item.baseConfig.flatMap { try? JSONDecoder().decode(ImageConfig.self, from: Data($0)) }
        let diffIDs = base?.rootfs.diffIDs ?? []
        let latest = rewritesTimes ? epoch : nil
        let (layers, appended) = try await Span.around("export layers") { () -> ([Blob], DeltaExport.Layers?) in
            let appended = try await delta?.layers(of: item, epoch: latest, base: diffIDs, packer, self)
            if let appended { return (appended.blobs, appended) }
            return (try await packer.pack(item.chain, epoch: latest, base: diffIDs), nil)
        }
        progress(.done("exporting layers"))
        if layers.count > Self.dockerLayersMax {
            progress(
                .warning(
                    "Docker's classic image store refuses more than \(Self.dockerLayersMax) layers, and this "
                        + "image has \(layers.count); combine some steps"))
        }
        var patch = ConfigPatch(
            platform: item.platform, times: try item.chain.layers.map(packer.created), diffIDs: layers.map(\.diffID),
            baseLayerCount: diffIDs.count, epoch: epoch.map { Timestamp(seconds: $0).rfc3339 },
            baseHistory: base?.history ?? [], inlineCache: input.inlineCache(for: item))
        patch.deltaStart = appended?.files == nil ? nil : appended?.baseCount
        patch.lastComment = appended?.comment
        let patched = try patch.apply(to: item.config)
        let oci = packer.usesOCITypes
        let config = try store(
            patched.bytes, mediaType: oci ? MediaType.ociConfig : MediaType.dockerConfig, label: "exporting config")
        let manifestType = oci ? MediaType.ociManifest : MediaType.dockerManifest
        let blobs = layers.map(\.descriptor)
        let wanted = annotations.annotations(.manifest, for: item.platform)
        let document = JSONValue([
            "schemaVersion": 2, "mediaType": manifestType, "config": config, "layers": blobs,
            "annotations": wanted.isEmpty ? nil : JSONValue(sorting: wanted),
        ])
        var manifest = try store(document.indented, mediaType: manifestType, label: "exporting manifest")
        manifest.platform = item.platform
        let origins = Dictionary(layers.map { ($0.descriptor.digest, $0.origins) }) { first, _ in first }
        let part = AssembledImage.Part(
            manifest: manifest, config: config, layers: blobs, diffIDs: layers.map(\.diffID), origins: origins,
            delta: appended)
        return (part, patched.created)
    }

    private func writeIndex(
        _ parts: [AssembledImage.Part], usesOCITypes: Bool, annotations: ImageAnnotations
    ) throws -> Descriptor {
        let type = usesOCITypes ? MediaType.ociIndex : MediaType.dockerIndex
        let manifests = parts.map { part in
            var descriptor = part.manifest
            descriptor.annotations = annotations.annotations(.manifestDescriptor, for: descriptor.platform).nonEmpty
            return descriptor.json
        }
        let attestations = parts.compactMap(\.attestation?.manifest.json)
        let wanted = annotations.annotations(.index)
        let document = JSONValue([
            "schemaVersion": 2, "mediaType": type, "manifests": manifests + attestations,
            "annotations": wanted.isEmpty ? nil : JSONValue(sorting: wanted),
        ])
        var root = try store(document.indented, mediaType: type, label: "exporting manifest list")
        root.annotations = annotations.annotations(.indexDescriptor).nonEmpty
        return root
    }

    private func store(_ bytes: [UInt8], mediaType: String, label: String) throws -> Descriptor {
        let digest = try content.put(bytes)
        progress(.done("\(label) \(digest)"))
        return Descriptor(mediaType: mediaType, digest: digest, size: Int64(bytes.count))
    }

    /// Ensures that the content store has a verified copy of a blob, fetching it from a peer or one of its `origins`.
    func require(_ blob: Descriptor, origins: [BlobOrigin]) async throws {
        if verified.digests.withLock({ $0.contains(blob.digest) }), content.contains(blob.digest) { return }
        if let sources = lazySources[blob.digest] {
            try await fetch(lazy: blob, from: sources)
        } else if try await !content.hasIntact(blob.digest) {
            try await fetch(blob, origins: origins)
        }
        verified.digests.withLock { _ = $0.insert(blob.digest) }
    }

    private func fetch(lazy blob: Descriptor, from sources: [BlobAccess]) async throws {
        for source in sources where (try? await source.fetch(blob, progress: progress)) != nil { return }
        try Task.checkCancellation()
        throw LazyLayerError()
    }

    private func fetch(_ blob: Descriptor, origins: [BlobOrigin]) async throws {
        if let blobFetcher, try await blobFetcher(blob), content.contains(blob.digest) { return }
        var failure: (any Error)?
        var wanted = blob
        // Only nodes have the blobs of saved images.
        for origin in origins where origin.host != SavedImageSettings.builtInName {
            let repository = registry.repository(
                of: Reference(host: origin.host, repository: origin.repository, digest: blob.digest),
                credentials: credentials)
            wanted.urls = origin.urls.nonEmpty
            do {
                return try await loader.fetch(
                    wanted, from: RegistryBlobs(repository), blobFetcher: nil, progress: progress)
            } catch let error as RegistryError {
                failure = error
            }
        }
        throw failure ?? ExportError.missingBlob(blob.digest)
    }

    /// Writes the attestation manifest of a platform; returns nil if it has no statements.
    private func attest(
        _ part: AssembledImage.Part, _ item: ExportInput.Item, of input: ExportInput, names: [Reference]
    ) async throws -> AssembledImage.Attested? {
        guard !item.statements.isEmpty else { return nil }
        let named = names.map {
            StatementDraft.Named(PackageURL(of: $0, platform: item.platform).description, part.manifest.digest)
        }
        var statements: [Descriptor] = []
        for draft in item.statements {
            try await require(draft.predicate, origins: [])
            var predicate = try content.read(draft.predicate.digest)
            if draft.isCoreSBOM, draft.predicateType == StatementDraft.spdx {
                guard !item.chain.isLazy else { throw LazyLayerError() }
                let tree = try part.delta?.files.map(MergedTree.init) ?? loader.snapshots.tree(of: item.chain)
                let layers = SBOMLayers(
                    tree: tree, layers: part.delta?.files?.map(\.id) ?? item.chain.layers.map(\.id), blobs: part.layers)
                predicate = layers.added(to: predicate)
            }
            if draft.predicateType.hasPrefix(StatementDraft.provenance) {
                let ofSteps = part.layers.prefix(part.delta?.files == nil ? .max : part.delta?.baseCount ?? 0)
                predicate = ProvenanceLayers(
                    chain: item.chain, blobs: Array(ofSteps), previousImage: part.delta?.previous
                )
                .added(to: predicate)
            }
            let bytes = draft.statement(predicate, about: named).compact
            statements.append(
                AttestationManifest.layer(
                    try content.put(bytes), size: bytes.count, predicateType: draft.predicateType))
        }
        let attestation = AttestationManifest(
            image: part.manifest, statements: statements,
            isArtifact: try input.flag("oci-artifact", default: true))
        _ = try content.put(attestation.config)
        let text = attestation.document.indented
        let digest = try content.put(text)
        progress(.done("exporting attestation manifest \(digest)"))
        return AssembledImage.Attested(
            manifest: attestation.descriptor(digest, size: text.count), config: attestation.configDescriptor,
            statements: statements)
    }
}

/// The blobs that an export has verified, so that none is verified twice.
private final class VerifiedBlobs: Sendable {
    let digests = Mutex<Set<Digest>>([])
}

internal import Authorization
internal import ClusterModel
internal import FoundationEssentials
internal import GRPCCore
internal import Interfaces
internal import OCI
internal import Protos
internal import SwiftProtobuf

/// `peerbuild.v1.Images`: serves `peerbuild image` for the saved images of the client's scope and its descendants.
struct ImagesService: Peerbuild_V1_Images.SimpleServiceProtocol {
    /// The most names in one removal.
    private static let namesMax = 1_000
    /// The number of progress lines that wait for a slow client, which loses the oldest.
    private static let linesMax = 256

    /// Nil if the server has no saved images.
    let images: (any SavedImageBackend)?
    let sessions: SessionRegistry
    let shutdown: ServerShutdown
    let authorizer: ClientAuthorizer

    private var backend: any SavedImageBackend {
        get throws(RPCError) {
            guard let images else { throw RPCError(code: .unimplemented, message: "this server has no saved images") }
            return images
        }
    }

    func list(
        request: Peerbuild_V1_ListImagesRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_ListImagesResponse {
        var found = try await backend.index.images(below: context.selectedScope(request.scope))
        if !request.repository.isEmpty {
            let repository = try ImageSelector.reference(request.repository).savedRepository
            found.removeAll { $0.repository != repository }
        }
        return try .with { $0.images = try found.map(message) }
    }

    func inspect(
        request: Peerbuild_V1_InspectImageRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_InspectImageResponse {
        let image = try await select([request.name], in: request.scope, context)[0]
        var response = Peerbuild_V1_InspectImageResponse()
        response.image = try message(image)
        do { response.manifests = try await manifests(of: image) } catch { response.error = "\(error)" }
        return response
    }

    func remove(
        request: Peerbuild_V1_RemoveImagesRequest, context: ServerContext
    ) async throws -> Peerbuild_V1_RemoveImagesResponse {
        guard request.names.count <= Self.namesMax else {
            throw RPCError(code: .invalidArgument, message: "remove at most \(Self.namesMax) images at once")
        }
        let found = try await select(request.names, in: request.scope, context)
        for image in found { try audit("removing", image, context) }
        try await ErrorStatus.translated { try await backend.index.remove(found) }
        return try .with { $0.images = try found.map(message) }
    }

    func push(
        request: Peerbuild_V1_PushImageRequest, response: RPCWriter<Peerbuild_V1_PushImageEvent>, context: ServerContext
    ) async throws {
        var destination = try ImageSelector.reference(request.destination)
        let image = try await select([request.name], in: request.scope, context)[0]
        guard destination.digest ?? image.root.digest == image.root.digest else {
            throw RPCError(
                code: .invalidArgument,
                message: "the image has the digest \(image.root.digest), so it cannot be pushed as \(destination)")
        }
        destination.digest = image.root.digest
        var push = ImagePush(image, to: destination, clientScope: try context.client.scope)
        push.client = try context.client.verifiedName
        push.isInsecure = request.insecure
        if !request.session.isEmpty {
            push.session = try await sessions.open(request.session, of: context.client, context.viewer)
            guard push.session != nil else {
                throw RPCError(code: .unavailable, message: "the session of the push did not open; run it again")
            }
        }
        try audit("pushing", image, to: destination, context)
        try await cancelledByClient(context, shutdown) { [push, backend = try backend] in
            let (lines, progress) = AsyncStream.makeStream(
                of: String.self, bufferingPolicy: .bufferingNewest(Self.linesMax))
            try await withThrowingTaskGroup(of: Void.self) { group in
                group.addTask {
                    defer { progress.finish() }
                    try await ErrorStatus.translated { try await backend.push(push) { progress.yield($0) } }
                }
                for await line in lines { try await response.write(.with { $0.progress = line }) }
                try await group.waitForAll()
            }
        }
        try await response.write(.with { $0.pushed = destination.description })
    }

    /// Returns the distinct images of the names, at least one for each.
    private func select(_ names: [String], in scope: String, _ context: ServerContext) async throws -> [SavedImage] {
        let scope = try context.selectedScope(scope)
        let visible = try await backend.index.images(below: scope)
        var seen: Set<SavedImage> = []
        return try names.flatMap { try ImageSelector($0).select(in: scope, from: visible) }
            .filter { seen.insert($0).inserted }
    }

    private func manifests(of image: SavedImage) async throws -> [Peerbuild_V1_InspectImageResponse.Manifest] {
        func read<Document: Decodable>(_ blob: Descriptor, as type: Document.Type) async throws -> Document {
            try JSONDecoder().decode(type, from: Data(await backend.blobs.document(blob, of: image)))
        }
        var entries = [image.root]
        if [MediaType.ociIndex, MediaType.dockerIndex].contains(image.root.mediaType) {
            entries = try await read(image.root, as: ImageIndex.self).manifests
        } else {
            let config = try await read(image.root, as: ImageManifest.self).config
            entries[0].platform = try await read(config, as: Platform.self)
        }
        return entries.map { entry in
            let subject = entry.annotations?["vnd.docker.reference.digest"]
            let described = entries.first { $0.digest.description == subject } ?? entry
            return .with {
                $0.digest = entry.digest.description
                $0.platform = described.platform?.description ?? ""
                $0.attestation = subject != nil
            }
        }
    }

    private func audit(
        _ outcome: String, _ image: SavedImage, to destination: Reference? = nil, _ context: ServerContext
    ) throws {
        try authorizer.audit(
            outcome, in: context,
            target: image.auditText + (destination.map { ">" + ClientIdentity.escaped($0.description) } ?? ""))
    }

    private func message(_ image: SavedImage) throws -> Peerbuild_V1_Image {
        try .with {
            $0.scope = image.scope.path
            $0.repository = image.repository
            $0.tag = image.tag ?? ""
            $0.digest = image.root.digest.description
            $0.mediaType = image.root.mediaType
            $0.size = image.bytes
            $0.build = image.build
            $0.secret = !image.isPublic
            $0.created.seconds = image.created
            $0.expires.seconds = image.expires
            $0.holders = try backend.holderNames(of: image)
        }
    }
}

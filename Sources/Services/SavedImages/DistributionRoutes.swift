package import Authorization
package import ClusterCache
internal import ClusterModel
internal import ContentStore
internal import Foundation
internal import GoFormats
package import HTTPServing
package import Interfaces
internal import OCI

/// Serves saved images below `/v2/`, as a read-only OCI registry.
package struct DistributionRoutes: Sendable {
    /// Tells the HTTP server which paths these routes authorize, and the format of their errors.
    package static let paths = HTTPServer.PasswordPaths(matching: { AccessRules.isRegistryPath($0) }) {
        message, status in
        let readOnly =
            "this registry is read-only; save an image with `peerbuild build --save`, or with a build that pushes "
            + "to a --registry-name of the cluster, and remove it with `peerbuild image rm`"
        let codes: [Int: DistributionError.Code] = [
            401: .unauthorized, 403: .denied, 405: .unsupported, 429: .tooManyRequests,
        ]
        return response(DistributionError(codes[status] ?? .unavailable, status == 405 ? readOnly : message))
    }

    /// The maximum number of manifests that are read for one page of referrers.
    private static let referrerCandidatesMax = 256
    private static let manifestTypes = [
        MediaType.ociIndex, MediaType.ociManifest, MediaType.dockerIndex, MediaType.dockerManifest,
    ]
    private static let missing =
        "it was not saved, has expired, or belongs to another cache scope; see `peerbuild image ls`"

    private let index: any SavedImageIndex
    private let blobs: SavedBlobs

    package init(index: any SavedImageIndex, blobs: SavedBlobs) {
        self.index = index
        self.blobs = blobs
    }

    /// Responds to a `GET` or `HEAD` request, after `authorize` has decided it by its repository.
    package func respond(
        _ request: HTTPServerRequest, authorize: (_ repository: String?) -> PullAccess
    ) async -> HTTPServerResponse {
        let parsed = Result { try DistributionRequest(path: request.path, query: request.query) }
        do {
            switch authorize(try? parsed.get().repository) {
            case .allowed(let reader): return try await respond(to: parsed.get(), request, for: reader)
            case .unauthorized(let reason): throw DistributionError(.unauthorized, reason)
            case .denied(let reason): throw DistributionError(.denied, reason)
            }
        } catch {
            return Self.response(error as? DistributionError ?? DistributionError(.unavailable, "\(error)"))
        }
    }

    private func respond(
        to route: DistributionRequest, _ request: HTTPServerRequest, for reader: CacheScope
    ) async throws -> HTTPServerResponse {
        switch route {
        case .base: return Self.response(.bytes(Array("{}".utf8)))
        case .taggedManifest(let name, let tag):
            guard let image = try await index.image(in: name, tagged: tag, for: reader) else {
                throw DistributionError(.manifestUnknown, Self.missing, "\(name):\(tag)")
            }
            return try await content(image.root, of: image, isManifest: true, request)
        case .manifest(let name, let digest):
            guard let (blob, image) = try await find(digest, in: name, for: reader), Self.isManifest(blob) else {
                throw DistributionError(.manifestUnknown, Self.missing, request.path)
            }
            return try await content(blob, of: image, isManifest: true, request)
        case .blob(let name, let digest):
            guard let (blob, image) = try await find(digest, in: name, for: reader) else {
                throw DistributionError(.blobUnknown, Self.missing, request.path)
            }
            return try await content(blob, of: image, isManifest: false, request)
        case .tags(let name, let page):
            let images = try await index.images(in: name, for: reader, within: SavedImageStore.quorumTimeout)
            guard !images.isEmpty else { throw DistributionError(.nameUnknown, Self.missing, name) }
            let (tags, next) = page.select(from: images.compactMap(\.tag))
            var response = Self.response(.bytes(JSONValue(["name": name, "tags": tags]).compact))
            response.headers["Link"] = next.map { Self.link(request.path, "n=\(tags.count)&last=\($0)") }
            return response
        case .referrers(let name, let subject, let type, let page):
            let images = try await images(in: name, containing: subject, for: reader)
            return try await referrers(of: subject, in: images, type: type, after: page.last, path: request.path)
        }
    }

    private func images(
        in name: String, containing digest: Digest?, for reader: CacheScope
    ) async throws -> [SavedImage] {
        guard let digest else { return [] }
        return try await index.images(in: name, containing: digest, for: reader)
    }

    private func find(
        _ digest: Digest?, in name: String, for reader: CacheScope
    ) async throws -> (Descriptor, SavedImage)? {
        guard let image = try await images(in: name, containing: digest, for: reader).first else { return nil }
        return image.blobs.first { $0.digest == digest }.map { ($0, image) }
    }

    private func content(
        _ blob: Descriptor, of image: SavedImage, isManifest: Bool, _ request: HTTPServerRequest
    ) async throws -> HTTPServerResponse {
        if isManifest { await index.renew(image) }
        let tag = "\"\(blob.digest)\""
        var response = Self.response(
            .omitted(blob.size), type: isManifest ? blob.mediaType : "application/octet-stream")
        response.headers["Docker-Content-Digest"] = blob.digest.description
        response.headers["ETag"] = tag
        response.headers["Accept-Ranges"] = "bytes"
        guard request.method == "GET" else { return response }

        let range: Range<Int64>?
        let isUnchanged = request.headers["if-range", default: tag] == tag
        do throws(DistributionError) {
            range = try ByteRange.parse(isUnchanged ? request.headers["range"] : nil, size: blob.size)
        } catch {
            response = Self.response(error)
            response.headers["Content-Range"] = "bytes */\(blob.size)"
            return response
        }
        if let range {
            response.status = 206
            response.headers["Content-Range"] = "bytes \(range.lowerBound)-\(range.upperBound - 1)/\(blob.size)"
        }
        do {
            let source = try await blobs.open(blob, of: image)
            let readableEnd: HTTPServerResponse.ReadableEnd = { try await source.readableEnd(of: $0) }
            response.body = .file(
                source.reader.file, range ?? 0..<blob.size, growing: source.isComplete ? nil : readableEnd)
            return response
        } catch let error as BlobFetchError {
            let unknown: DistributionError.Code = isManifest ? .manifestUnknown : .blobUnknown
            throw DistributionError(error == .lost(blob.digest) ? unknown : .tooManyRequests, error.description)
        }
    }

    /// Lists the referrers in the images that contain their subject; a build saves both together.
    private func referrers(
        of subject: Digest?, in images: [SavedImage], type: String?, after last: String?, path: String
    ) async throws -> HTTPServerResponse {
        var candidates: [String: (Descriptor, SavedImage)] = [:]
        for image in images {
            for blob in image.blobs where Self.isManifest(blob) { candidates[blob.digest.hex] = (blob, image) }
        }
        let page = DistributionRequest.Page(count: Self.referrerCandidatesMax, last: last).select(from: candidates.keys)
        var found: [JSONValue] = []
        for (blob, image) in page.names.compactMap({ candidates[$0] }) {
            let content: [UInt8]
            do { content = try await blobs.document(blob, of: image) } catch BlobFetchError.lost { continue }
            guard let referrer = Referrer(blob, content: content), referrer.subject == subject else { continue }
            if type == nil || referrer.artifactType == type { found.append(referrer.json) }
        }
        let list = JSONValue(["schemaVersion": 2, "mediaType": MediaType.ociIndex, "manifests": found])
        var response = Self.response(.bytes(list.compact), type: MediaType.ociIndex)
        if type != nil { response.headers["OCI-Filters-Applied"] = "artifactType" }
        let filter = type?.addingPercentEncoding(withAllowedCharacters: .alphanumerics).map { "&artifactType=" + $0 }
        response.headers["Link"] = page.next.map { Self.link(path, "last=" + $0 + (filter ?? "")) }
        return response
    }

    private static func isManifest(_ blob: Descriptor) -> Bool { manifestTypes.contains(blob.mediaType) }

    private static func link(_ path: String, _ query: String) -> String { "<\(path)?\(query)>; rel=\"next\"" }

    private static func response(
        _ body: HTTPServerResponse.Body, type: String = "application/json"
    ) -> HTTPServerResponse {
        HTTPServerResponse(type: type, headers: ["Docker-Distribution-API-Version": "registry/2.0"], body: body)
    }

    private static func response(_ error: DistributionError) -> HTTPServerResponse {
        var response = response(.bytes(error.body))
        response.status = error.status
        if error.code == .unauthorized { response.headers["WWW-Authenticate"] = PullAccess.challenge }
        if error.code == .tooManyRequests { response.headers["Retry-After"] = "1" }
        return response
    }
}

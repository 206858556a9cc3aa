internal import GoFormats
package import HTTP
package import OCI
internal import Synchronization

extension Repository {
    /// The result of an upload.
    package enum UploadOutcome: Sendable, Hashable {
        case alreadyExists
        /// Mounted from another repository of the same registry, without a transfer.
        case mounted
        case uploaded
    }

    /// An upload that the registry has begun, and the bytes that it has confirmed.
    private struct UploadSession {
        var url: String
        var offset: Int64 = 0
    }

    /// The sizes of chunks to try after the status 413: Cloudflare's limit is 100 MB, and nginx's default 1 MiB.
    private static let chunkSizes: [Int64] = [64 << 20, 16 << 20, 4 << 20, 1 << 20]

    /// Uploads a blob unless it already exists or can be mounted from one of `mountSources`.
    ///
    /// `mountSources` are repositories of the same registry. `source` is called only if bytes must be sent. `progress`
    /// receives the number of bytes sent so far. After a transient error, only the bytes that the registry lacks are
    /// sent again, if it can resume uploads. A blob that is too large for one request is sent in chunks.
    @discardableResult
    package func upload(
        _ descriptor: Descriptor, mountSources: [String] = [],
        progress: @escaping @Sendable (_ bytes: Int64) -> Void = { _ in },
        from source: @escaping @Sendable () async throws -> HTTPBody
    ) async throws -> UploadOutcome {
        while true {
            let limit: Int64 = min(descriptor.size, requestBytesMax.withLock { $0 })
            do {
                return try await upload(descriptor, limit: limit, mountSources, progress, source)
            } catch let error as RegistryError where error.status == 413 {
                guard let smaller = Self.chunkSizes.first(where: { $0 < limit }) else { throw error }
                requestBytesMax.withLock { $0 = min($0, smaller) }
            }
        }
    }

    /// Uploads a blob in requests of at most `limit` bytes.
    private func upload(
        _ descriptor: Descriptor, limit: Int64, _ mountSources: [String],
        _ progress: @escaping @Sendable (Int64) -> Void, _ source: @escaping @Sendable () async throws -> HTTPBody
    ) async throws -> UploadOutcome {
        let target = pushTarget(subject(of: descriptor.digest))
        let interrupted = Mutex<UploadSession?>(nil)
        let confirmedMax = Mutex<Int64>(0)
        @Sendable func complete(_ session: UploadSession) async throws -> UploadOutcome {
            let (start, source): (Int64, HTTPBody) = (session.offset, try await source())
            let body: HTTPBody = HTTPBody(size: descriptor.size) { offset, count in
                let bytes: [UInt8] = try source.read(offset, count)
                progress(offset + Int64(bytes.count))
                return bytes
            }
            var next: UploadSession? = session
            while let session = next {
                interrupted.withLock { $0 = UploadSession(url: session.url, offset: start) }
                confirmedMax.withLock { $0 = max($0, session.offset) }
                next = try await send(body, of: descriptor.digest, limit: limit, in: session, target)
            }
            return .uploaded
        }
        return try await retrying {
            confirmedMax.withLock { $0 }
        } _: { [self] in
            if try await unlessDenied({ try await has(descriptor.digest, at: target) }) == true {
                return .alreadyExists
            }
            if let last = interrupted.withLock({ $0.take() }), let session = await status(of: last, target),
                session.offset > last.offset, session.offset <= descriptor.size
            {
                // A registry may report an offset and still refuse to continue there; the upload then starts over.
                do { return try await complete(session) } catch let error as RegistryError where error.cause == nil {}
            }
            var started: HTTPResponse?
            for other in mountSources where other != reference.repository && started == nil {
                let query = "?mount=" + descriptor.digest.description + "&from=" + PercentEncoding.encode(other)
                var both = target
                both.scopes.append("repository:\(other):pull")
                let response = try await unlessDenied { try await send("POST", "blobs/uploads/" + query, to: both) }
                if response?.status == 201 { return .mounted }
                if response?.status == 202, response?.header("Location") != nil { started = response }
            }
            let response = if let started { started } else { try await send("POST", "blobs/uploads/", to: target) }
            if response.status == 201 { return .alreadyExists }
            guard (200..<300).contains(response.status), let url = uploadURL(in: response) else {
                throw await response.error(target)
            }
            await response.discard()
            return try await complete(UploadSession(url: url))
        }
    }

    private func uploadURL(in response: HTTPResponse) -> String? {
        response.header("Location").map {
            RegistryURL.absolute($0, origin: HTTPAddress(response.url)?.origin ?? pushEndpoint.origin)
        }
    }

    /// Asks where an upload continues (distribution-spec, "Pushing a blob in chunks"); nil if it cannot.
    private func status(of session: UploadSession, _ target: RequestTarget) async -> UploadSession? {
        guard let response = try? await send(HTTPRequest("GET", url: session.url), to: target) else { return nil }
        await response.discard()
        // The range includes its end, but Distribution also reports an empty upload as "0-0".
        guard response.status == 204, let range = response.header("Range"), range.hasPrefix("0-"),
            let last = Int64(range.dropFirst(2)), (1..<Int64.max).contains(last)
        else { return nil }
        return UploadSession(url: uploadURL(in: response) ?? session.url, offset: last + 1)
    }

    /// Runs an optional request; returns nil if the account lacks permission, such as one that may push but not pull.
    private func unlessDenied<Value>(_ body: () async throws -> Value) async throws -> Value? {
        do {
            return try await body()
        } catch let error as RegistryError where error.kind == .unauthorized || error.kind == .denied {
            return nil
        }
    }

    /// Pushes a manifest or index under `name`, which is a tag or its digest.
    ///
    /// Nothing is written if the name already has this manifest, because a registry with immutable tags would reject
    /// that. Each attempt to write a tag needs the presence of the client. The write waits for `ready`.
    package func putManifest(
        _ bytes: [UInt8], mediaType: String, as name: String, after ready: @Sendable () async throws -> Void = {}
    ) async throws {
        let target = pushTarget(reference.name + (name.hasPrefix("sha256:") ? "@" : ":") + name)
        try await retrying { [self] in
            let accept = [("Accept", Self.manifestTypes)]
            let existing = try await send("HEAD", "manifests/" + name, to: target, headers: accept)
            if existing.retryReason != nil { throw await existing.error(target) }
            if existing.isOK, existing.header("Docker-Content-Digest") == Digest.of(bytes).description { return }
            try await ready()
            if !name.hasPrefix("sha256:") { try await authorizer.credentials.confirmPresence() }
            let response = try await send(
                "PUT", "manifests/" + name, to: target, headers: [("Content-Type", mediaType)], body: HTTPBody(bytes),
                transfersBlob: true)
            guard (200..<300).contains(response.status) else {
                var error = await response.error(target)
                // Distribution 2.8.2 sometimes answers with both codes while another client pushes one of the blobs.
                if response.status == 400, ["digest invalid", "blob unknown"].allSatisfy({ error.detail.contains($0) })
                {
                    error.cause = .serverError(retryAfter: nil)
                }
                throw error
            }
            let actual = response.header("Docker-Content-Digest").flatMap { Digest($0) }
            await response.discard()
            if let actual { try Self.check(actual, expecting: Digest.of(bytes), target) }
        }
    }

    /// Whether the registry itself has the blob; mirrors are not queried.
    package func has(_ digest: Digest) async throws -> Bool {
        try await retrying { [self] in try await has(digest, at: pushTarget(subject(of: digest))) }
    }

    private func pushTarget(_ subject: String) -> RequestTarget {
        let scope = "repository:\(reference.repository):pull,push"
        return RequestTarget(endpoint: pushEndpoint, scopes: [scope], subject: subject)
    }

    private func has(_ digest: Digest, at target: RequestTarget) async throws -> Bool {
        let response = try await send("HEAD", "blobs/" + digest.description, to: target)
        guard response.isOK || response.status == 404 else { throw await response.error(target) }
        return response.isOK
    }

    /// Sends the next chunk of a blob, and returns where the upload continues; nil if the chunk has closed it.
    private func send(
        _ blob: HTTPBody, of digest: Digest, limit: Int64, in session: UploadSession, _ target: RequestTarget
    ) async throws -> UploadSession? {
        let range: Range<Int64> = session.offset..<min(blob.size, session.offset + limit)
        // After chunks, not every registry takes content in the closing request; Docker sends none there.
        let isLast: Bool = limit == blob.size || range.isEmpty
        let query: String = "digest=" + PercentEncoding.encode(digest.description)
        let url: String = isLast ? RegistryURL.adding(query: query, to: session.url) : session.url
        var request: HTTPRequest = HTTPRequest(isLast ? "PUT" : "PATCH", url: url, body: blob[range])
        if !range.isEmpty, range.count < blob.size {
            request.set("Content-Range", "\(range.lowerBound)-\(range.upperBound - 1)")
        }
        request.set("Content-Type", "application/octet-stream")
        request.transfersBlob = true
        let response: HTTPResponse = try await send(request, to: target)
        guard (200..<300).contains(response.status) else {
            let error: RegistryError = await response.error(target)
            // The next attempt begins a new upload, and the registry would keep this one's chunks.
            if response.status == 413 { try? await send(HTTPRequest("DELETE", url: session.url), to: target).discard() }
            throw error
        }
        await response.discard()
        return isLast ? nil : UploadSession(url: uploadURL(in: response) ?? session.url, offset: range.upperBound)
    }
}

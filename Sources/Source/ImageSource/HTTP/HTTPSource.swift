package import ClusterModel
package import ContentStore
internal import Files
internal import Foundation
internal import Glibc
internal import GoFormats
package import HTTP
package import Interfaces
package import OCI
package import Snapshots
internal import Synchronization
internal import Tasks
internal import Transfer

/// The HTTP source (`http://`, `https://`): downloads a file once, and revalidates it in later builds.
package final class HTTPSource: Sendable {
    /// Some servers allow or log builders by user agent, and BuildKit's clients look for its name.
    private static let userAgent = "peerbuild (like buildkit/v0)"
    private static let layersMax: Int = 4_096

    private let client: HTTPClient
    private let limits: @Sendable (BuildIdentity?) -> HTTPLimits
    private let content: ContentStore
    private let snapshots: SnapshotStore
    private let cache: HTTPSourceCache
    /// Resolved URLs, which stay fixed for the rest of a session.
    private let sessionCache = Mutex(SessionCache<Digest, HTTPSourceCache.Entry>())

    /// The layers that `tree` has made.
    private let layers: Mutex<BoundedCache<ScopedFile, LayerDescriptor>> = Mutex(BoundedCache(capacity: layersMax))

    /// Each scope makes its layer once, so that it is charged for it and learns nothing of another's downloads.
    private struct ScopedFile: Hashable {
        let file: HTTPFile
        let scope: String = DiskWrite.account?.scopePath ?? ""
    }

    /// Creates a source that stores the validators of past downloads in `cacheDirectory`, which is created if
    /// necessary.
    package init(
        content: ContentStore, snapshots: SnapshotStore, cacheDirectory: String,
        limits: @escaping @Sendable (BuildIdentity?) -> HTTPLimits = { _ in HTTPLimits() }
    ) throws {
        self.content = content
        self.snapshots = snapshots
        cache = try HTTPSourceCache(directory: cacheDirectory)
        self.limits = limits
        client = HTTPClient(limits: limits(nil))
    }

    package func shutdown() { client.shutdown() }

    /// Returns a file's metadata for a frontend, before the source is built.
    ///
    /// If a checksum is given, it is trusted and no request is sent; the modification time is then unknown.
    package func preview(
        _ url: String, attributes: HTTPAttributes, context: OperationContext
    ) async throws -> HTTPFile {
        guard let checksum = attributes.checksum, attributes.signature == nil else {
            return try await resolve(url, attributes: attributes, context: context)
        }
        return HTTPSourceCache.Entry(digest: checksum).file(url: url, attributes: attributes)
    }

    /// Whether `preview` tells more than the client has sent itself.
    package static func previewsAtServer(_ url: String, _ attributes: HTTPAttributes) -> Bool {
        uploadPath(url) == nil && (attributes.checksum == nil || attributes.signature != nil)
    }

    /// Resolves a URL to its current content, which is in the content store afterwards.
    ///
    /// An earlier result for one of `sessions` (default: the context's session) is reused for all of them, so a build
    /// sees one content. No request is sent if a checksum matches a cached public download, unless the build has egress
    /// rules.
    package func resolve(
        _ url: String, attributes: HTTPAttributes, context: OperationContext, sessions: [any StepSession] = []
    ) async throws -> HTTPFile {
        try await identify(url, attributes: attributes, context: context, sessions: sessions).file
    }

    /// Like `resolve`, and also tells whether the request had credentials.
    package func identify(
        _ url: String, attributes: HTTPAttributes, context: OperationContext, sessions: [any StepSession]
    ) async throws -> (file: HTTPFile, hadCredentials: Bool) {
        let sessions = sessions.isEmpty ? [context.session].compactMap(\.self) : sessions
        let requestKey = HTTPSourceCache.requestKey(url, attributes)
        let known = sessionCache.withLock { $0[anyOf: sessions, requestKey] }
        let entry: HTTPSourceCache.Entry
        if let known, try await has(known, of: url, attributes) {
            entry = known
        } else {
            entry = try await current(url, attributes, context)
        }
        // An authenticated download is only for its own client; other clients must query the server themselves.
        if entry.isPublic == true || sessions.count == 1 {
            sessionCache.withLock { $0[anyOf: sessions, requestKey] = entry }
        }
        if let checksum = attributes.checksum, checksum != entry.digest {
            throw HTTPSourceError.checksum(url, wanted: checksum, actual: entry.digest)
        }
        if let signature = attributes.signature {
            try await signature.verify(content.path(of: entry.digest), url: url)
        }
        let isAnonymous = entry.isPublic == true && URLCredentials.removed(from: url) == url
        return (entry.file(url: url, attributes: attributes), Self.uploadPath(url) == nil && !isAnonymous)
    }

    /// Whether a client without credentials gets the same content from a URL, or once did.
    ///
    /// The file is downloaded again, because a server may answer such a client with a login page.
    package func isPublic(
        _ file: HTTPFile, at url: String, attributes: HTTPAttributes, for build: BuildIdentity?
    ) async -> Bool {
        let url = URLCredentials.removed(from: url)
        var attributes = attributes
        attributes.authHeaderSecret = nil
        let (key, scope) = (HTTPSourceCache.requestKey(url, attributes), build?.scope ?? .root)
        let known = cache.entry(for: key, in: scope)
        if known?.isPublic == true, known?.digest == file.digest { return true }
        let client = client.with(limits(build), for: scope.path)
        defer { withExtendedLifetime(client) {} }
        guard let size = try? content.size(of: file.digest),
            let response = try? await client.send(Self.request(url, attributes)),
            response.status == 200
        else { return false }
        var (hasher, received) = (DigestHasher(), Int64(0))
        do {
            for try await piece in response.body {
                received += Int64(piece.count)
                guard received <= size else { return false }
                hasher.update(piece)
            }
        } catch { return false }
        guard hasher.finish() == file.digest else { return false }
        var entry = HTTPSourceCache.Entry(digest: file.digest, response)
        entry.isPublic = true
        try? cache.store(entry, for: key, in: scope)
        return true
    }

    /// Returns the request for a URL, without an `Authorization` header.
    private static func request(_ url: String, _ attributes: HTTPAttributes) -> HTTPRequest {
        var request = HTTPRequest(url: url)
        request.acceptsGzip = true
        request.set("User-Agent", userAgent)
        for (name, value) in attributes.headers.sorted(by: { $0.key < $1.key }) { request.set(name, value) }
        return request
    }

    /// Hashes a downloaded file in the way that its signature requires.
    package func hash(of file: HTTPFile, as request: SuffixedHash.Request) async throws -> SuffixedHash {
        let reader = try await intactReader(of: file)
        return try await BlockingThread.runPooled {
            var hasher = SuffixedHasher(request)
            try reader.scan { piece in
                hasher.update(piece)
                return true
            }
            return hasher.finish()
        }
    }

    /// Creates a layer that contains only the downloaded file; equal files produce equal layers on every node.
    package func tree(of file: HTTPFile) async throws -> LayerChain {
        if let layer = storedLayer(of: file) {
            DiskWrite.account?.used(snapshots.path(of: layer.id))
            return LayerChain([layer])
        }
        _ = try await intactReader(of: file)
        let path: String = content.path(of: file.digest)
        let layer: LayerDescriptor = try await BlockingThread.run { [snapshots] in
            try snapshots.importFile(path, chargedTo: .current) { kind in
                // To chown(2), the owner -1 means no change.
                LayerEntry(
                    path: Array(file.filename.utf8), mode: UInt16(file.mode), uid: file.uid == .max ? 0 : file.uid,
                    gid: file.gid == .max ? 0 : file.gid,
                    modified: FileTime(seconds: file.modified ?? 0, nanoseconds: 0), kind: kind)
            }
        }
        layers.withLock { $0[ScopedFile(file: file)] = layer }
        return LayerChain([layer])
    }

    private func storedLayer(of file: HTTPFile) -> LayerDescriptor? {
        layers.withLock { $0[ScopedFile(file: file)] }.flatMap { snapshots.contains($0.id) ? $0 : nil }
    }

    /// Whether an earlier download can be used; its blob is verified only if it is going to be read.
    private func has(_ entry: HTTPSourceCache.Entry, of url: String, _ attributes: HTTPAttributes) async throws -> Bool
    {
        guard attributes.signature == nil, storedLayer(of: entry.file(url: url, attributes: attributes)) != nil else {
            return try await content.hasIntact(entry.digest)
        }
        // This marks the blob as used.
        return (try? content.reader(of: entry.digest)) != nil
    }

    /// Verifies a blob and opens it; a damaged one is deleted, so that the next build downloads it again.
    private func intactReader(of file: HTTPFile) async throws -> BlobReader {
        _ = try await content.hasIntact(file.digest)
        return try content.reader(of: file.digest)
    }

    private func current(
        _ url: String, _ attributes: HTTPAttributes, _ context: OperationContext
    ) async throws -> HTTPSourceCache.Entry {
        let upload = Self.uploadPath(url)
        let requestKey = HTTPSourceCache.requestKey(url, attributes)
        let key = upload == nil ? HTTPSourceCache.key(url, attributes) : requestKey
        var known = cache.entry(for: key, in: context.scope)
        if let entry = known, try await !has(entry, of: url, attributes) { known = nil }
        if let upload {
            // The client can upload the content only once, but a build reads it several times.
            if let known { return known }
            let entry = HTTPSourceCache.Entry(digest: try await receive(upload, context: context))
            try cache.store(entry, for: key, in: context.scope)
            return entry
        }
        var request = Self.request(url, attributes)
        let limits = limits(context.build)
        let client = client.with(limits, for: context.scope.path)
        defer { withExtendedLifetime(client) {} }
        // A public download that matches the checksum is reusable with any file name, mode or owner.
        for entry in [known, cache.entry(for: requestKey, in: context.scope)].compactMap(\.self)
        where entry.isPublic == true && entry.digest == attributes.checksum {
            guard try await has(entry, of: url, attributes) else { continue }
            if limits.maySkipRequest(to: url) { return entry }
            // This shows that the egress rules allow the server and its redirects.
            var probe = request
            probe.method = "HEAD"
            if (try? await client.send(probe))?.status == 200 { return entry }
            break
        }
        let authorization = try await authorization(url, attributes: attributes, context: context)
        if let authorization { request.set("Authorization", authorization) }
        request.waiting = { text, isOver in context.progress(ProgressStatus(text, action: "waiting", isDone: isOver)) }
        do {
            if let known, try await isUnchanged(known, request, client) { return known }
            let (found, isReceived) = try await download(request, with: client, known: known, context: context)
            // A server may confirm an ETag without checking credentials, so only a body shows what is public.
            guard isReceived else { return found }
            var entry = found
            entry.isPublic = authorization == nil
            try cache.store(entry, for: key, in: context.scope)
            if entry.isPublic == true { try cache.store(entry, for: requestKey, in: context.scope) }
            return entry
        } catch let failure as HTTPError {
            guard failure.kind != .tls else { throw HTTPSourceError.tls(url, failure.description) }
            throw HTTPSourceError.unreachable(url, failure.description)
        }
    }

    // MARK: Uploads

    /// Returns the path of a client upload (`http://buildkit-session/ID`), such as a context from standard input.
    private static func uploadPath(_ url: String) -> String? {
        let prefix = "http://buildkit-session/"
        return url.hasPrefix(prefix) ? "/" + url.dropFirst(prefix.count) : nil
    }

    private func receive(_ path: String, context: OperationContext) async throws -> Digest {
        // Only the coordinator has the client's session, so uploads always run there.
        guard let session = context.session as? any ClientSession else {
            throw HTTPSourceError.clientMissing
        }
        let writer = try content.ingest()
        defer { writer.abort() }
        let progress = context.progress
        try await session.openUpload(path: path) { bytes in
            try writer.write(bytes)
            progress(ProgressStatus("receiving the context", current: writer.written))
        }
        let digest = try writer.commit()
        progress(ProgressStatus("receiving the context", current: writer.written, total: writer.written, isDone: true))
        return digest
    }

    // MARK: Downloads

    /// Builds the `Authorization` header from the source's secret, else the host's token secret, else its header
    /// secret.
    private func authorization(
        _ url: String, attributes: HTTPAttributes, context: OperationContext
    ) async throws -> String? {
        if let id = attributes.authHeaderSecret {
            guard let secret = try await context.session?.secret(id) else {
                throw HTTPSourceError.secretMissing(url, id)
            }
            return String(decoding: secret, as: UTF8.self)
        }
        guard let session = context.session, let host = HTTPAddress(url)?.hostName else { return nil }
        if let token = try await session.secret("HTTP_AUTH_TOKEN_" + host) {
            return "Bearer " + String(decoding: token, as: UTF8.self)
        }
        return try await session.secret("HTTP_AUTH_HEADER_" + host).map { String(decoding: $0, as: UTF8.self) }
    }

    /// Revalidates with a HEAD request, because some servers send the whole file despite a conditional GET.
    ///
    /// If a server drops or ignores the HEAD request, the result is false and the GET decides.
    private func isUnchanged(
        _ known: HTTPSourceCache.Entry, _ request: HTTPRequest, _ client: HTTPClient
    ) async throws -> Bool {
        guard let etag = known.etag else { return false }
        var request = request
        request.method = "HEAD"
        request.set("If-None-Match", etag)
        let response: HTTPResponse
        do {
            response = try await client.send(request)
        } catch let failure as HTTPError where failure.retryReason != nil && failure.retryReason != .unknownHost {
            return false
        }
        guard let current = response.header("ETag") else { return response.status == 304 }
        return (response.status == 200 || response.status == 304) && Self.opaque(current) == Self.opaque(etag)
    }

    /// Strips the weak prefix from an ETag; a server may add it when it compresses the response.
    private static func opaque(_ tag: String) -> Substring { tag.hasPrefix("W/") ? tag.dropFirst(2) : tag[...] }

    private func download(
        _ request: HTTPRequest, with client: HTTPClient, known: HTTPSourceCache.Entry?, context: OperationContext
    ) async throws -> (HTTPSourceCache.Entry, isReceived: Bool) {
        var request = request
        // BuildKit does not send `If-Modified-Since`, which misses a file that is replaced by an older one.
        if let etag = known?.etag { request.set("If-None-Match", etag) }
        request.transfersBlob = true
        var backoff = Backoff(limits(context.build))
        let (text, notice) = ("retrying " + request.url, request.waiting)
        while true {
            do {
                let response = try await client.send(request)
                if try await backoff.wait(after: response.retryReason, text: text, notice: notice) { continue }
                if response.status == 304, let known { return (known, false) }
                return (try await store(response, to: request, context: context), true)
            } catch let failure as HTTPError {
                guard try await backoff.wait(after: failure.retryReason, text: text, notice: notice) else {
                    throw failure
                }
            }
        }
    }

    private func store(
        _ response: HTTPResponse, to request: HTTPRequest, context: OperationContext
    ) async throws -> HTTPSourceCache.Entry {
        guard (200..<300).contains(response.status) else {
            throw HTTPSourceError.status(request.url, response.status, response.reason)
        }
        let isCompressed = response.header("Content-Encoding") != nil
        let total = isCompressed ? 0 : response.header("Content-Length").flatMap { Int64($0) } ?? 0
        let id = "downloading " + request.url
        let writer = try content.ingest()
        defer { writer.abort() }
        for try await piece in response.body {
            try await BlockingThread.runPooled { try writer.write(piece) }
            context.progress(ProgressStatus(id, current: writer.written, total: total))
        }
        let digest = try writer.commit()
        context.progress(ProgressStatus(id, current: writer.written, total: writer.written, isDone: true))
        return HTTPSourceCache.Entry(digest: digest, response)
    }
}

extension HTTPSourceCache.Entry {
    fileprivate init(digest: Digest, _ response: HTTPResponse) {
        self.init(
            digest: digest, etag: response.header("ETag"), lastModified: response.header("Last-Modified"),
            disposition: response.header("Content-Disposition"))
    }
}

package import ClusterModel
package import ContentStore
internal import Foundation
package import HTTP
package import OCI
package import Interfaces
package import Snapshots
internal import Synchronization
internal import Tasks

/// Files of the web (`http://`, `https://`): downloaded once, then only asked whether they changed.
package final class HTTPSource: Sendable {
    /// Some servers let only known builders in, or log them: clients of BuildKit look for its name.
    private static let userAgent = "peerbuild (like buildkit/v0)"

    private let client: HTTPClient
    private let limits: HTTPLimits
    private let content: ContentStore
    private let snapshots: SnapshotStore
    private let cache: HTTPSourceCache
    /// What addresses gave: the same for the rest of a session.
    private let sessionCache = Mutex(SessionCache<Digest, HTTPSourceCache.Entry>())

    /// Makes a source that keeps validators of past downloads in `cacheDirectory`, which is made when needed.
    package init(
        content: ContentStore, snapshots: SnapshotStore, cacheDirectory: String, limits: HTTPLimits = HTTPLimits()
    ) throws {
        self.content = content
        self.snapshots = snapshots
        cache = try HTTPSourceCache(directory: cacheDirectory)
        self.limits = limits
        client = HTTPClient(limits: limits)
    }

    package func shutdown() { client.shutdown() }

    /// What a definition gets to know of the file before it is built.
    ///
    /// A checksum is believed until then, and nobody is asked; the time of such a file is not known.
    package func preview(
        _ url: String, attributes: HTTPAttributes, context: OperationContext
    ) async throws -> HTTPFile {
        guard let checksum = attributes.checksum, attributes.signature == nil else {
            return try await resolve(url, attributes: attributes, context: context)
        }
        return HTTPSourceCache.Entry(digest: checksum).file(url: url, attributes: attributes)
    }

    /// What the address gives now.
    ///
    /// The bytes are in the content store afterwards. What it gave to one of `sessions` before, the context's own if
    /// there are none, holds for all of them: a build sees one content. With a checksum, public bytes that are here
    /// already ask nobody.
    package func resolve(
        _ url: String, attributes: HTTPAttributes, context: OperationContext, sessions: [any StepSession] = []
    ) async throws -> HTTPFile {
        let sessions = sessions.isEmpty ? [context.session].compactMap(\.self) : sessions
        let requestKey = HTTPSourceCache.requestKey(url, attributes)
        let known = sessionCache.withLock { sessionCache in sessions.compactMap { sessionCache[$0, requestKey] }.first }
        let entry: HTTPSourceCache.Entry
        if let known, try await content.hasIntact(known.digest) {
            entry = known
        } else {
            entry = try await current(url, attributes, context)
        }
        // A file behind a login is for the client that has it: another asks the server itself.
        if entry.isPublic == true || sessions.count == 1 {
            sessionCache.withLock { sessionCache in for session in sessions { sessionCache[session, requestKey] = entry } }
        }
        if let checksum = attributes.checksum, checksum != entry.digest {
            throw HTTPSourceError.checksum(url, wanted: checksum, actual: entry.digest)
        }
        if let signature = attributes.signature {
            try await signature.verify(content.path(of: entry.digest), url: url)
        }
        return entry.file(url: url, attributes: attributes)
    }

    /// Hashes a file whose bytes are in the content store, as a signature of it was made.
    package func hash(of file: HTTPFile, as request: SuffixedHash.Request) async throws -> SuffixedHash {
        let reader = try content.reader(of: file.digest)
        return try await BlockingThread.runPooled {
            var hasher = SuffixedHasher(request)
            try reader.scan { piece in
                hasher.update(piece)
                return true
            }
            return hasher.finish()
        }
    }

    /// A tree with one file whose bytes are in the content store.
    package func tree(of file: HTTPFile) async throws -> LayerChain {
        try await SingleFileLayer(content: content, snapshots: snapshots).make(file)
    }

    private func current(
        _ url: String, _ attributes: HTTPAttributes, _ context: OperationContext
    ) async throws -> HTTPSourceCache.Entry {
        let upload = Self.uploadPath(url)
        let key = upload == nil ? HTTPSourceCache.key(url, attributes) : HTTPSourceCache.requestKey(url, attributes)
        var known = cache.entry(for: key)
        if let digest = known?.digest, try await !content.hasIntact(digest) { known = nil }
        if let upload {
            // The client can send it once only, and a build reads it more than once.
            if let known { return known }
            let entry = HTTPSourceCache.Entry(digest: try await receive(upload, context: context))
            try cache.store(entry, for: key)
            return entry
        }
        // Public bytes that a checksum names are the same however they are to lie in the tree.
        for entry in [known, cache.entry(for: HTTPSourceCache.requestKey(url, attributes))].compactMap(\.self)
        where entry.isPublic == true && entry.digest == attributes.checksum {
            if try await content.hasIntact(entry.digest) { return entry }
        }
        var request = HTTPRequest(url: url)
        request.acceptsGzip = true
        request.set("User-Agent", Self.userAgent)
        for (name, value) in attributes.headers.sorted(by: { $0.key < $1.key }) { request.set(name, value) }
        let authorization = try await authorization(url, attributes: attributes, context: context)
        if let authorization { request.set("Authorization", authorization) }
        request.waiting = { text, isOver in context.progress(ProgressStatus(text, action: "waiting", isDone: isOver)) }
        do {
            if let known, try await isUnchanged(known, request) { return known }
            var entry = try await download(request, known: known, context: context)
            entry.isPublic = authorization == nil
            try cache.store(entry, for: key)
            if entry.isPublic == true { try cache.store(entry, for: HTTPSourceCache.requestKey(url, attributes)) }
            return entry
        } catch let failure as HTTPFailure {
            throw HTTPSourceError.unreachable(url, failure.description)
        }
    }

    // MARK: Uploads

    /// The path of what the client uploads (`http://buildkit-session/ID`): a context that came on its standard input.
    private static func uploadPath(_ url: String) -> String? {
        let prefix = "http://buildkit-session/"
        return url.hasPrefix(prefix) ? "/" + url.dropFirst(prefix.count) : nil
    }

    private func receive(_ path: String, context: OperationContext) async throws -> Digest {
        // Only the home node has the client itself, and it is the one that reads sources of this kind.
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

    /// The secret that the source names, or else those that carry the host's name: a token before a whole header.
    private func authorization(
        _ url: String, attributes: HTTPAttributes, context: OperationContext
    ) async throws -> String? {
        if let id = attributes.authHeaderSecret {
            guard let secret = try await context.session?.secret(id) else {
                throw HTTPSourceError.secretMissing(url, id)
            }
            return String(decoding: secret, as: UTF8.self)
        }
        guard let session = context.session, let host = URL(string: url)?.host else { return nil }
        if let token = try await session.secret("HTTP_AUTH_TOKEN_" + host) {
            return "Bearer " + String(decoding: token, as: UTF8.self)
        }
        return try await session.secret("HTTP_AUTH_HEADER_" + host).map { String(decoding: $0, as: UTF8.self) }
    }

    /// Asks for the head only: some servers send all of an unchanged file when it is asked for on a condition.
    ///
    /// Others know no such question and hang up or say nothing: what they have, they say when they are asked for the file.
    private func isUnchanged(_ known: HTTPSourceCache.Entry, _ request: HTTPRequest) async throws -> Bool {
        guard let etag = known.etag else { return false }
        var request = request
        request.method = "HEAD"
        request.set("If-None-Match", etag)
        let response: HTTPAnswer
        do {
            response = try await client.send(request)
        } catch let failure as HTTPFailure where failure.retryReason != nil && failure.retryReason != .unknownHost {
            return false
        }
        guard let current = response.header("ETag") else { return response.status == 304 }
        return (response.status == 200 || response.status == 304) && Self.opaque(current) == Self.opaque(etag)
    }

    /// An entity tag without its mark of weakness, which a server may add when it compresses.
    private static func opaque(_ tag: String) -> Substring { tag.hasPrefix("W/") ? tag.dropFirst(2) : tag[...] }

    private func download(
        _ request: HTTPRequest, known: HTTPSourceCache.Entry?, context: OperationContext
    ) async throws -> HTTPSourceCache.Entry {
        var request = request
        if let etag = known?.etag {
            request.set("If-None-Match", etag)
        } else if let time = known?.lastModified {
            request.set("If-Modified-Since", time)
        }
        request.transfersBlob = true
        var backoff = Backoff(limits)
        let (text, notice) = ("retrying " + request.url, request.waiting)
        while true {
            do {
                let response = try await client.send(request)
                if try await backoff.wait(after: response.retryReason, text: text, notice: notice) { continue }
                return try await store(response, to: request, known: known, context: context)
            } catch let failure as HTTPFailure {
                guard try await backoff.wait(after: failure.retryReason, text: text, notice: notice) else {
                    throw failure
                }
            }
        }
    }

    private func store(
        _ response: HTTPAnswer, to request: HTTPRequest, known: HTTPSourceCache.Entry?, context: OperationContext
    ) async throws -> HTTPSourceCache.Entry {
        if response.status == 304, let known { return known }
        guard (200..<300).contains(response.status) else {
            throw HTTPSourceError.status(request.url, response.status, response.reason)
        }
        let isCompressed = response.header("Content-Encoding") != nil
        let total = isCompressed ? 0 : response.header("Content-Length").flatMap { Int64($0) } ?? 0
        let id = "downloading " + request.url
        let writer = try content.ingest()
        defer { writer.abort() }
        for try await piece in response.body {
            try writer.write(piece)
            context.progress(ProgressStatus(id, current: writer.written, total: total))
        }
        let digest = try writer.commit()
        context.progress(ProgressStatus(id, current: writer.written, total: writer.written, isDone: true))
        return HTTPSourceCache.Entry(
            digest: digest, etag: response.header("ETag"), lastModified: response.header("Last-Modified"),
            disposition: response.header("Content-Disposition"))
    }
}

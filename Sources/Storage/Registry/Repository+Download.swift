internal import HTTP
internal import Logging
package import OCI
internal import Synchronization

/// Signals that the bytes received so far are corrupt, and that another source may have the blob.
///
/// The caller must restart the download from the first byte. It is thrown at most once per source.
package struct BlobRestart: Error, CustomStringConvertible {
    /// The source of the corrupt bytes, and the mismatch.
    package let cause: RegistryError

    package var description: String { cause.description }
}

extension Repository {
    /// Streams a blob in order and verifies its digest before returning.
    ///
    /// A broken connection is resumed at the same offset. The bytes passed to `piece` must not be trusted until the
    /// call returns.
    ///
    /// - Throws: `BlobRestart` if a mirror sent corrupt bytes; that mirror is then skipped for this blob.
    package func download(
        _ descriptor: Descriptor, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void
    ) async throws {
        let transfer = BlobTransfer(descriptor: descriptor, piece: piece)
        let subject = subject(of: descriptor.digest)
        do {
            try await withPullEndpoints(subject: subject, progress: { await transfer.received }) { [self] target in
                try await download(descriptor, from: target, into: transfer)
            }
        } catch let error as RegistryError where error.kind == .notFound && descriptor.urls?.isEmpty == false {
            try await downloadFromURLs(descriptor, into: transfer, instead: error)
        }
    }

    /// Like `download`, with a single attempt at one of `locations`.
    package func download(
        _ descriptor: Descriptor, at location: String, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void
    ) async throws {
        let subject = subject(of: descriptor.digest)
        guard let endpoint = pullEndpoints.first(where: { self.location(at: $0) == location }) else {
            throw RegistryError(.notSent, subject: subject, host: reference.host, detail: "\(location) is no mirror")
        }
        let transfer = BlobTransfer(descriptor: descriptor, piece: piece)
        try await download(descriptor, from: pullTarget(endpoint, subject: subject), into: transfer)
    }

    /// The maximum number of a foreign layer's URLs to try.
    private static let urlsMax = 4

    /// Downloads a non-distributable blob from the URLs in its descriptor, without credentials (OCI image-spec,
    /// "Descriptors").
    private func downloadFromURLs(
        _ descriptor: Descriptor, into transfer: BlobTransfer, instead error: RegistryError
    ) async throws {
        var failure = error
        let subject = subject(of: descriptor.digest)
        let urls = (descriptor.urls ?? []).prefix(Self.urlsMax)
        for url in urls {
            guard url.hasPrefix("http"), let host = HTTPAddress(url)?.authority else { continue }
            let endpoint = RegistryEndpoint(host: host, scheme: url.hasPrefix("http://") ? .http : .https)
            let target = RequestTarget(endpoint: endpoint, scopes: [], subject: subject)
            do {
                return try await retrying(progress: { await transfer.received }) { [self] in
                    let source = BlobTransfer.Source(url: url, host: host, isLast: url == urls.last)
                    try await receive(descriptor, into: transfer, from: source, target) { headers in
                        var request = HTTPRequest(url: url)
                        request.headers = headers
                        request.transfersBlob = true
                        return try await transport.exchange(request, endpoint: endpoint, host: host, subject: subject)
                    }
                }
            } catch let error as RegistryError {
                failure = error
            }
        }
        throw failure
    }

    private func download(
        _ descriptor: Descriptor, from target: RequestTarget, into transfer: BlobTransfer
    ) async throws {
        let endpoint = target.endpoint
        let path = "blobs/" + descriptor.digest.description
        let source = BlobTransfer.Source(
            url: endpoint.url(repository: reference.repository, path: path), host: endpoint.host,
            isLast: endpoint.mirrors == nil)
        func get(usesBlobTimeout: Bool) async throws {
            try await receive(descriptor, into: transfer, from: source, target) { headers in
                try await send("GET", path, to: target, headers: headers, transfersBlob: usesBlobTimeout)
            }
        }
        do {
            try await get(usesBlobTimeout: source.isLast)
        } catch let error as RegistryError where error.kind == .timedOut && !source.isLast {
            // A mirror gets the long timeout only if it responds at all: then it is still fetching the blob.
            let ping = HTTPRequest(url: endpoint.origin + "/v2/")
            _ = try await transport.exchange(ping, endpoint: endpoint, host: endpoint.host, subject: error.subject)
            try await get(usesBlobTimeout: true)
        }
        guard hasMirrors, await transfer.sources.allSatisfy({ $0 == source }) else { return }
        senders.withLock { $0[descriptor.digest] = location(at: endpoint) }
    }

    /// Receives the rest of a blob from the response to `send`.
    private func receive(
        _ descriptor: Descriptor, into transfer: BlobTransfer, from source: BlobTransfer.Source,
        _ target: RequestTarget, _ send: (_ headers: [(String, String)]) async throws -> HTTPResponse
    ) async throws {
        if let error = corruptBlobs.withLock({ $0[source.url] }) { throw error }
        let subject = target.subject
        let start = await transfer.received
        if start == 0 || start < descriptor.size {
            let range = start > 0 ? [("Range", "bytes=\(start)-")] : []  // RFC 9110 §14.2
            let response = try await send(range)
            guard var skip = response.bytes(before: start) else { throw await response.error(target) }
            do {
                for try await piece in response.body {
                    let drop = min(skip, Int64(piece.count))
                    skip -= drop
                    try await transfer.append(drop == 0 ? piece : Array(piece.dropFirst(Int(drop))), from: source)
                }
            } catch let failure as BlobTransfer.ReceiverFailure {
                throw failure.cause
            } catch let mismatch as BlobTransfer.ContentMismatch {
                throw excludeSource(mismatch, subject: subject, last: source)
            } catch {
                throw HTTPTransport.mapped(error, subject: subject, host: source.host)
            }
        }
        do { try await transfer.finish(subject: subject, source) } catch let mismatch as BlobTransfer.ContentMismatch {
            throw excludeSource(mismatch, subject: subject, last: source)
        }
    }

    /// Excludes the source of corrupt bytes from further attempts.
    ///
    /// If several sources sent parts, the first is excluded. If another one was at fault, it sends the whole blob next
    /// and is then identified.
    private func excludeSource(
        _ mismatch: BlobTransfer.ContentMismatch, subject: String, last: BlobTransfer.Source
    ) -> any Error {
        let suspect = mismatch.sources.first { !$0.isLast } ?? last
        let others = mismatch.sources.filter { $0 != suspect }.map(\.host).joined(separator: ", ")
        let error = RegistryError(
            .invalid, subject: subject, host: suspect.host,
            detail: mismatch.what + (others.isEmpty ? "" : "; parts of it came from \(others)"))
        guard !suspect.isLast else { return error }
        corruptBlobs.withLock { $0[suspect.url] = error }
        logger.warning(
            "a mirror sent a corrupt blob; trying the next source",
            metadata: ["mirror": "\(suspect.host)", "error": "\(error)"])
        return BlobRestart(cause: error)
    }
}

/// The state of one download across all attempts.
private actor BlobTransfer {
    /// A URL that serves the blob.
    struct Source: Equatable {
        var url: String
        /// For messages.
        var host: String
        /// Whether no other source is tried after this one.
        var isLast: Bool
    }

    /// An error of the receiver rather than the registry.
    struct ReceiverFailure: Error {
        var cause: any Error
    }

    /// The received bytes do not match the descriptor.
    struct ContentMismatch: Error {
        var what: String
        /// The sources that sent bytes, in order.
        var sources: [Source]
    }

    private let descriptor: Descriptor
    private let piece: @Sendable ([UInt8]) async throws -> Void
    private var hasher = DigestHasher()
    private(set) var received: Int64 = 0
    private(set) var sources: [Source] = []

    init(descriptor: Descriptor, piece: @escaping @Sendable ([UInt8]) async throws -> Void) {
        self.descriptor = descriptor
        self.piece = piece
    }

    func append(_ bytes: [UInt8], from source: Source) async throws {
        guard !bytes.isEmpty else { return }
        if sources.last != source { sources.append(source) }
        guard received + Int64(bytes.count) <= descriptor.size else {
            throw ContentMismatch(
                what: "the blob is longer than the \(descriptor.size) bytes of its descriptor", sources: sources)
        }
        received += Int64(bytes.count)
        hasher.update(bytes)
        do {
            try await piece(bytes)
        } catch {
            throw ReceiverFailure(cause: error)
        }
    }

    func finish(subject: String, _ source: Source) throws {
        guard received == descriptor.size else {
            let failure = HTTPError(.broken, "the blob ended after \(received) of \(descriptor.size) bytes")
            throw HTTPTransport.mapped(failure, subject: subject, host: source.host)
        }
        let actual = hasher.finish()
        guard actual == descriptor.digest else {
            throw ContentMismatch(what: "the blob has digest \(actual), not \(descriptor.digest)", sources: sources)
        }
    }
}

internal import HTTP
internal import Logging
package import OCI
internal import Synchronization

/// The bytes of a blob that were given so far are wrong, and somebody else may have the right ones.
///
/// Read the blob anew from its first byte. This comes at most once for each place that has the blob.
package struct BlobRestart: Error, CustomStringConvertible {
    /// Who gave the wrong bytes, and what they were.
    package let cause: RegistryError

    package init(cause: RegistryError) { self.cause = cause }

    package var description: String { cause.description }
}

extension Repository {
    /// Reads a blob in pieces, in order, each byte once; the digest is verified before this returns.
    ///
    /// A connection that breaks is opened again at the byte where it broke. Nothing that `piece` was given may be used
    /// before this returns.
    ///
    /// - Throws: `BlobRestart` when a mirror gave wrong bytes: it is not asked for this blob again.
    package func download(
        _ descriptor: Descriptor, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void
    ) async throws {
        let transfer = BlobTransfer(descriptor: descriptor, piece: piece)
        do {
            try await withPullEndpoints(progress: { await transfer.received }) { [self] endpoint in
                try await download(descriptor, from: endpoint, into: transfer)
            }
        } catch let error as RegistryError where error.kind == .notFound && descriptor.urls?.isEmpty == false {
            try await downloadFromURLs(descriptor, into: transfer, instead: error)
        }
    }

    /// Addresses of one blob that are tried.
    private static let urlsMax = 4

    /// Reads a blob that the registry may not distribute from where its descriptor says (OCI image-spec,
    /// "Descriptors"), without any login.
    private func downloadFromURLs(
        _ descriptor: Descriptor, into transfer: BlobTransfer, instead error: RegistryError
    ) async throws {
        var failure = error
        let urls = (descriptor.urls ?? []).prefix(Self.urlsMax)
        for url in urls {
            guard url.hasPrefix("http"), let host = HTTPAddress(url)?.authority else { continue }
            let endpoint = RegistryEndpoint(
                host: host, pathPrefix: "", scheme: url.hasPrefix("http://") ? .http : .https, mirrors: nil,
                settings: RegistryHostConfiguration())
            do {
                return try await retrying(progress: { await transfer.received }) { [self] in
                    let source = BlobTransfer.Source(url: url, host: host, isLast: url == urls.last)
                    try await receive(descriptor, into: transfer, from: source) { subject, headers in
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
        _ descriptor: Descriptor, from endpoint: RegistryEndpoint, into transfer: BlobTransfer
    ) async throws {
        let path = "blobs/" + descriptor.digest.description
        let source = BlobTransfer.Source(
            url: endpoint.url(repository: reference.repository, path: path), host: endpoint.host,
            isLast: endpoint.mirrors == nil)
        func get(usesBlobTimeout: Bool) async throws {
            try await receive(descriptor, into: transfer, from: source) { subject, headers in
                try await send(
                    "GET", path, endpoint: endpoint, scopes: pullScopes(endpoint), subject: subject, headers: headers,
                    transfersBlob: usesBlobTimeout)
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
    }

    /// Takes what is missing of a blob from the answer to `ask`.
    private func receive(
        _ descriptor: Descriptor, into transfer: BlobTransfer, from source: BlobTransfer.Source,
        _ send: (_ subject: String, _ headers: [(String, String)]) async throws -> HTTPResponse
    ) async throws {
        if let error = corruptBlobs.withLock({ $0[source.url] }) { throw error }
        let subject = reference.name + "@" + descriptor.digest.description
        let start = await transfer.received
        if start == 0 || start < descriptor.size {
            let range = start > 0 ? [("Range", "bytes=\(start)-")] : []  // RFC 9110 §14.2
            let response = try await send(subject, range)
            let skip: Int64
            switch response.status {
            case 200: skip = start
            case 206 where start > 0: skip = 0
            default: throw await response.error(subject: subject, host: source.host)
            }
            await transfer.begin(source)
            do {
                var left = skip
                for try await piece in response.body {
                    let drop = min(left, Int64(piece.count))
                    left -= drop
                    try await transfer.append(drop == 0 ? piece : Array(piece.dropFirst(Int(drop))))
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

    /// Notes who gave wrong bytes, so that he is not asked for them again.
    ///
    /// Of several that gave parts, the first is passed over: if another one is at fault, he gives all of it next.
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

/// The state of one download over all its tries.
private actor BlobTransfer {
    /// A place that has the blob.
    struct Source: Equatable {
        var url: String
        /// For messages.
        var host: String
        /// Whether nobody is asked after it.
        var isLast: Bool
    }

    /// The receiver of the bytes failed, which is no fault of the registry.
    struct ReceiverFailure: Error {
        var cause: any Error
    }

    /// What came is not the blob.
    struct ContentMismatch: Error {
        var what: String
        /// Who gave bytes, in order.
        var sources: [Source]
    }

    private let descriptor: Descriptor
    private let piece: @Sendable ([UInt8]) async throws -> Void
    private var hasher = DigestHasher()
    private(set) var received: Int64 = 0
    private var source: Source?
    private var sources: [Source] = []

    init(descriptor: Descriptor, piece: @escaping @Sendable ([UInt8]) async throws -> Void) {
        self.descriptor = descriptor
        self.piece = piece
    }

    /// What is taken from now on comes from there.
    func begin(_ source: Source) { self.source = source }

    func append(_ bytes: [UInt8]) async throws {
        guard !bytes.isEmpty else { return }
        if let source, sources.last != source { sources.append(source) }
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

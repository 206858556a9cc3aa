internal import Foundation
internal import HTTP
internal import Logging
package import OCI
internal import Synchronization

/// One repository of a registry, accessed with one user's credentials.
package final class Repository: Sendable {
    /// The maximum manifest size; registries must accept at least this much (distribution-spec, "Pushing Manifests").
    package static let manifestBytesMax = 4 << 20
    /// The maximum size of an image config.
    package static let configBytesMax = 8 << 20

    package let reference: Reference
    let configuration: RegistryConfiguration
    let transport: HTTPTransport
    let authorizer: Authorizer
    let pullEndpoints: [RegistryEndpoint]
    let pushEndpoint: RegistryEndpoint
    /// The errors of mirrors that sent a corrupt blob, by URL.
    let corruptBlobs = Mutex<[String: RegistryError]>([:])
    /// For each blob that came from a single one of `locations`, that location.
    let senders = Mutex<[Digest: String]>([:])
    /// The size of requests, which is lowered when the registry or a proxy in front of it refuses one as too large.
    let requestBytesMax: Mutex<Int64> = Mutex(.max)
    let logger: Logger
    private let mirrorWarnings: MirrorWarnings
    private let hasAuthenticatedElsewhere = Atomic(false)

    init(
        reference: Reference, configuration: RegistryConfiguration, transport: HTTPTransport, authorizer: Authorizer,
        mirrorWarnings: MirrorWarnings, logger: Logger
    ) {
        self.mirrorWarnings = mirrorWarnings
        self.reference = reference
        self.configuration = configuration
        self.transport = transport
        self.authorizer = authorizer
        self.logger = logger
        pullEndpoints = RegistryEndpoint.forPulling(from: reference.host, in: configuration)
        pushEndpoint = RegistryEndpoint.registry(reference.host, in: configuration)
    }

    /// Resolves the reference's tag or digest, normally with a single HEAD request.
    package func resolve() async throws -> Descriptor {
        try await withPullEndpoints(subject: reference.description) { [self] target in
            let accept = [("Accept", Self.manifestTypes)]
            let response = try await send("HEAD", "manifests/" + manifestName, to: target, headers: accept)
            if response.isOK, let digest = response.header("Docker-Content-Digest").flatMap({ Digest($0) }),
                let size = response.contentLength, let type = response.header("Content-Type")
            {
                try Self.check(digest, expecting: reference.digest, target)
                return Descriptor(mediaType: Self.withoutParameters(type), digest: digest, size: size)
            }
            // Only the response to a GET has a body that explains a 403.
            if !response.isOK, response.status != 405, response.status != 403 { throw await response.error(target) }
            var named = target
            named.subject = reference.digest.map(subject(of:)) ?? target.subject
            return try await manifest(manifestName, expecting: reference.digest, from: named).descriptor
        }
    }

    /// Fetches and verifies the manifest or index with this digest.
    package func manifest(_ digest: Digest) async throws -> (descriptor: Descriptor, bytes: [UInt8]) {
        try await withPullEndpoints(subject: subject(of: digest)) { [self] target in
            try await manifest(digest.description, expecting: digest, from: target)
        }
    }

    private func manifest(
        _ name: String, expecting digest: Digest?, from target: RequestTarget
    ) async throws -> (descriptor: Descriptor, bytes: [UInt8]) {
        let response = try await send("GET", "manifests/" + name, to: target, headers: [("Accept", Self.manifestTypes)])
        guard response.isOK else { throw await response.error(target) }
        let bytes = try await response.body(bytesMax: Self.manifestBytesMax, target)
        let actual = Digest.of(bytes)
        try Self.check(actual, expecting: digest, target)
        let type = response.header("Content-Type").map(Self.withoutParameters) ?? MediaType.ociManifest
        // A resolution proves access, and a gateway may answer every request with a login page and status 200.
        guard digest != nil || (try? JSONDecoder().decode(Versioned.self, from: Data(bytes))) != nil else {
            throw target.invalid("the response of type \(type) is no manifest; it may be a login page")
        }
        return (Descriptor(mediaType: type, digest: actual, size: Int64(bytes.count)), bytes)
    }

    /// What every manifest and index has.
    private struct Versioned: Decodable { var schemaVersion: Int }

    /// Returns a blob's descriptor, normally from a HEAD request.
    ///
    /// Only the expected size shows that the response is about the blob, and not a login page.
    package func blob(_ digest: Digest) async throws -> Descriptor {
        try await withPullEndpoints(subject: subject(of: digest)) { [self] target in
            let path: String = "blobs/" + digest.description
            var response = try await send("HEAD", path, to: target)
            // ECR Public refuses HEAD for blobs (aws/containers-roadmap#2671). The body is dropped unread.
            if [401, 403, 405].contains(response.status) { response = try await send("GET", path, to: target) }
            guard response.isOK else { throw await response.error(target) }
            guard let size = response.contentLength else { throw target.invalid("the blob has no Content-Length") }
            return Descriptor(mediaType: "application/octet-stream", digest: digest, size: size)
        }
    }

    /// Fetches and verifies a small blob; throws if it exceeds `bytesMax`.
    package func readBlob(_ descriptor: Descriptor, bytesMax: Int = configBytesMax) async throws -> [UInt8] {
        try await withPullEndpoints(subject: subject(of: descriptor.digest)) { [self] target in
            let response = try await send("GET", "blobs/" + descriptor.digest.description, to: target)
            guard response.isOK else { throw await response.error(target) }
            let bytes = try await response.body(bytesMax: bytesMax, target)
            try Self.check(Digest.of(bytes), expecting: descriptor.digest, target)
            return bytes
        }
    }

    /// Lists the manifests that refer to a digest, such as signatures (distribution-spec, "Listing Referrers").
    ///
    /// For registries without the referrers API, it reads the index under the fallback tag.
    package func referrers(of digest: Digest) async throws -> [Descriptor] {
        try await withPullEndpoints(subject: subject(of: digest)) { [self] target in
            for path in ["referrers/" + digest.description, "manifests/sha256-" + digest.hex] {
                let response = try await send("GET", path, to: target, headers: [("Accept", MediaType.ociIndex)])
                guard response.isOK else {
                    guard [400, 404, 405].contains(response.status) else { throw await response.error(target) }
                    await response.discard()
                    continue
                }
                return try await referrers(startingWith: response, target)
            }
            return []
        }
    }

    private static let referrerPagesMax: Int = 50

    /// Reads a list of referrers, and the pages that its `Link` header leads to.
    private func referrers(startingWith first: HTTPResponse, _ target: RequestTarget) async throws -> [Descriptor] {
        var (response, found): (HTTPResponse, [Descriptor]) = (first, [])
        for _ in 0..<Self.referrerPagesMax {
            let bytes: [UInt8] = try await response.body(bytesMax: Self.manifestBytesMax, target)
            guard let index = try? JSONDecoder().decode(ImageIndex.self, from: Data(bytes)) else {
                throw target.invalid("the list of referrers is malformed")
            }
            found += index.manifests
            guard let next = response.header("Link")?.firstMatch(of: /<([^>]+)>\s*;\s*rel="?next/)?.1 else {
                return found
            }
            let origin: String = HTTPAddress(response.url)?.origin ?? target.endpoint.origin
            var request: HTTPRequest = HTTPRequest(url: RegistryURL.absolute(String(next), origin: origin))
            request.set("Accept", MediaType.ociIndex)
            response = try await send(request, to: target)
            guard response.isOK else { throw await response.error(target) }
        }
        throw target.invalid("the list of referrers has more than \(Self.referrerPagesMax) pages")
    }

    /// The hosts to pull from: mirrors, then the registry itself.
    package var hosts: [String] { pullEndpoints.map(\.host) }

    /// Returns the hashes of all that the client can present to `hosts`, without asking for a password that they do not need.
    package func credentialHashes() async throws -> Set<CredentialsHash> {
        var hashes: Set<CredentialsHash> = []
        for host in hosts { hashes.formUnion(try await authorizer.credentialHashes(forHost: host)) }
        return hashes
    }

    /// Whether the name stands for several repositories, each with its own content and its own readers.
    package var hasMirrors: Bool { pullEndpoints.count > 1 }

    /// The names of those repositories, in the order of `hosts`; the last is that of the reference.
    package var locations: [String] { pullEndpoints.map(location(at:)) }

    func location(at endpoint: RegistryEndpoint) -> String {
        endpoint.mirrors == nil ? reference.name : endpoint.url(repository: reference.repository, path: "")
    }

    /// Returns the one of `locations` that has shown that it has a blob, after the blob was read and verified.
    ///
    /// Nil if that is unknown, as when the registry has completed a download that a mirror began.
    package func sender(of blob: Digest) -> String? {
        guard !hasUsedForeignCredentials else { return nil }
        return hasMirrors ? senders.withLock { $0[blob] } : reference.name
    }

    /// Whether the build's egress rules let a stored resolution replace a request to one of `hosts`.
    package var maySkipRequest: Bool {
        pullEndpoints.contains { configuration.limits.maySkipRequest(to: $0.origin) }
    }

    /// Whether `egress-deny` has the name in the reference, which also covers its mirrors and Docker Hub's API host.
    private var isDenied: Bool {
        HostPattern.canonical(name: String(reference.host.prefix { $0 != ":" }))
            .map(configuration.limits.egressLists.denies) ?? false
    }

    /// Whether requests may present the node's client certificates.
    package var mayUseNodeCredentials: Bool { transport.mayUseKeyPairs }
    /// Whether a request has done so.
    package var hasUsedNodeCredentials: Bool { transport.hasUsedKeyPair.load(ordering: .relaxed) }
    /// Whether a redirect has led to another host that received credentials of the client or the node.
    ///
    /// The registry then has not shown that it has the content itself.
    package var hasUsedForeignCredentials: Bool { hasAuthenticatedElsewhere.load(ordering: .acquiring) }

    // MARK: Requests

    /// The accepted manifest media types, in order of preference.
    static let manifestTypes = [
        MediaType.ociIndex, MediaType.dockerIndex, MediaType.ociManifest, MediaType.dockerManifest, "*/*",
    ].joined(separator: ", ")

    private var manifestName: String { reference.digest?.description ?? reference.tag ?? "latest" }

    /// Names a blob or manifest in messages.
    func subject(of digest: Digest) -> String { reference.name + "@" + digest.description }

    func pullTarget(_ endpoint: RegistryEndpoint, subject: String) -> RequestTarget {
        let scope = "repository:" + endpoint.scopeName(repository: reference.repository) + ":pull"
        return RequestTarget(endpoint: endpoint, scopes: [scope], subject: subject)
    }

    /// Runs `body` with each endpoint in turn until one succeeds.
    ///
    /// - Throws: the registry's error, with the mirrors' errors other than "not found".
    func withPullEndpoints<Result: Sendable>(
        subject: String, progress: @Sendable () async -> Int64 = { 0 },
        _ body: @Sendable (RequestTarget) async throws -> Result
    ) async throws -> Result {
        var mirrorErrors: [RegistryError] = []
        var lacking: [String] = []
        for endpoint in pullEndpoints.dropLast() {
            do {
                return try await body(pullTarget(endpoint, subject: subject))
            } catch let error as RegistryError {
                logger.debug("mirror skipped", metadata: ["mirror": "\(endpoint.host)", "error": "\(error)"])
                guard error.kind != .notFound else {
                    lacking.append(endpoint.host + " does not have it")
                    continue
                }
                mirrorErrors.append(error)
                if mirrorWarnings.isDue(for: endpoint.host, at: .now) {
                    logger.warning(
                        "a mirror failed, and is skipped",
                        metadata: ["mirror": "\(endpoint.host)", "error": "\(error.reason)"])
                }
            }
        }
        do {
            return try await retrying(progress: progress) { [self] in
                try await body(pullTarget(pushEndpoint, subject: subject))
            }
        } catch var error as RegistryError {
            error.mirrorErrors = mirrorErrors.map(\.reason) + (error.kind == .notFound ? [] : lacking)
            throw error
        }
    }

    /// Retries `body` with backoff while it fails with a transient error.
    ///
    /// The backoff is reset whenever `progress`, a byte count, has grown.
    func retrying<Result: Sendable>(
        progress: @Sendable () async -> Int64 = { 0 }, _ body: @Sendable () async throws -> Result
    ) async throws -> Result {
        var backoff = Backoff(configuration.limits)
        while true {
            let before = await progress()
            do {
                return try await body()
            } catch let error as RegistryError {
                if await progress() > before { backoff = Backoff(configuration.limits) }
                let text = "retrying \(error.host): \(error.status.map { "status \($0)" } ?? error.detail)"
                guard try await backoff.wait(after: error.cause, text: text, notice: transport.waiting) else {
                    throw error
                }
                logger.debug("retrying the registry", metadata: ["error": "\(error)"])
            }
        }
    }

    func send(
        _ method: String, _ path: String, to target: RequestTarget, headers: [(String, String)] = [],
        body: HTTPBody? = nil, transfersBlob: Bool = false
    ) async throws -> HTTPResponse {
        let url = target.endpoint.url(repository: reference.repository, path: path)
        var request = HTTPRequest(method, url: url, body: body)
        request.headers = headers
        request.transfersBlob = transfersBlob
        return try await send(request, to: target)
    }

    /// Sends a request and follows redirects; each host on the way gets only the credentials for that host.
    func send(_ request: HTTPRequest, to target: RequestTarget) async throws -> HTTPResponse {
        guard !isDenied else {
            throw RegistryError(
                .notSent, subject: target.subject, host: reference.host,
                detail: "it is in egress-deny of the build's scope")
        }
        var (request, current) = (request, target)
        request.followsRedirects = false
        for redirects in 0...HTTPLimits.redirectsMax {
            let host = HTTPAddress(request.url)?.authority ?? target.endpoint.host
            current.endpoint = target.endpoint.redirected(to: host, in: configuration)
            let (response, grant) = try await authenticating(request, for: current)
            // A host without settings of its own gets only the client certificates of the registry.
            let hasOwnKeyPair = hasUsedNodeCredentials && configuration.hosts[host] != nil
            if redirects > 0, current.endpoint != target.endpoint, grant?.isAnonymous == false || hasOwnKeyPair {
                hasAuthenticatedElsewhere.store(true, ordering: .releasing)
            }
            do {
                guard let next = try request.redirected(by: response) else { return response }
                request = next
            } catch {
                throw HTTPTransport.mapped(error, subject: target.subject, host: host)
            }
            await response.discard()
        }
        throw target.invalid("more than \(HTTPLimits.redirectsMax) redirects")
    }

    /// The maximum number of challenges per request: each source of tokens, before and after new scopes.
    private static let challengesMax = 6

    /// Sends a request to one host, and retries with other credentials while it is rejected.
    private func authenticating(
        _ request: HTTPRequest, for target: RequestTarget
    ) async throws -> (HTTPResponse, Authorizer.Grant?) {
        let endpoint = target.endpoint
        let mayAuthenticate = endpoint.maySendCredentials(to: request.url)
        var grant = mayAuthenticate ? try await authorizer.grant(for: target) : nil
        var tried: Set<Authorizer.Method> = []
        var request = request
        while true {
            if let grant { request.set("Authorization", grant.header) }
            let response = try await transport.exchange(
                request, endpoint: endpoint, host: endpoint.host, subject: target.subject)
            guard mayAuthenticate, [401, 403].contains(response.status), tried.count < Self.challengesMax,
                let next = try await authorizer.grant(for: target, after: response, to: grant, tried: &tried)
            else { return (response, grant) }
            grant = next
            await response.discard()
        }
    }

    /// Throws if a digest is expected and differs from the actual one.
    static func check(_ actual: Digest, expecting wanted: Digest?, _ target: RequestTarget) throws {
        if let wanted, wanted != actual { throw target.invalid("content has digest \(actual), not \(wanted)") }
    }

    private static func withoutParameters(_ type: String) -> String {
        type.prefix { $0 != ";" }.trimmingCharacters(in: .whitespaces)
    }
}

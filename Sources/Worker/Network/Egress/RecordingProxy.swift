internal import Admission
internal import ClusterModel
internal import Dispatch
internal import Files
internal import HTTP
internal import HTTPServing
internal import Isolation
internal import OCI
internal import Synchronization
internal import Tasks

/// A CA that signs the certificates of one step's recording proxy.
package struct ProxyAuthority: Sendable {
    let certificate: String
    let issue: @Sendable (_ host: String) throws -> (certificate: String, key: String)

    /// All texts are PEM.
    package init(
        certificate: String, issue: @escaping @Sendable (_ host: String) throws -> (certificate: String, key: String)
    ) {
        self.certificate = certificate
        self.issue = issue
    }
}

/// The memory of all recording proxies of a node, which is divided among scopes.
struct ProxyBuffers: Sendable {
    /// What one proxy may use.
    struct Shares: Sendable {
        var requests = Share.unlimited
        var bodyBytes = Share.unlimited
    }

    private let requests: ResourcePool
    private let bodyBytes: ResourcePool

    /// `memoryBytes` is the size of the machine.
    init(memoryBytes: Int) {
        // Each buffers less than 2 MiB of its response.
        requests = ResourcePool(of: "requests through the recording proxy", capacity: max(1_024, memoryBytes >> 25))
        bodyBytes = ResourcePool(of: "bytes of proxied request bodies", capacity: max(1 << 30, memoryBytes / 16))
    }

    func shares(of account: Account) -> Shares {
        account == .root
            ? Shares() : Shares(requests: requests.share(of: account), bodyBytes: bodyBytes.share(of: account))
    }
}

/// The HTTP proxy that is a step's only network, and that has its requests judged and records them.
final class RecordingProxy: Sendable {
    /// Asks the build's source policies about a URL.
    typealias Judge = @Sendable (String) async throws -> ProxyDecision

    private let network: ConfinedNetwork
    private let server: ProxyServer
    private let forwarder: Forwarder

    var namespace: NetworkNamespace { network.namespace }

    /// Creates the network and starts to serve it; the caller must call `stop`.
    init(
        limits: HTTPLimits, environment: HTTPEnvironment, authority: ProxyAuthority,
        directory: String, shares: ProxyBuffers.Shares = .init(), judge: Judge?
    ) throws {
        var limits = limits
        // The step's programs have their own timeouts, and may wait long for a server.
        limits.responseTimeout = limits.blobTimeout
        limits.idleTimeout = limits.blobTimeout
        limits.connectionsPerHostMax = 64
        let forwarder = Forwarder(HTTPClient(limits: limits, environment: environment), shares.requests, judge)
        let network = try ConfinedNetwork(directory: directory)
        let server = try ProxyServer(issue: authority.issue, bodyShare: shares.bodyBytes) { forwarder.respond(to: $0) }
        self.forwarder = forwarder
        self.network = network
        self.server = server
        network.accept { server.add($0.number) }
    }

    /// Ends all requests and returns their log; blocks its thread.
    func stop() -> ProxyLog {
        network.stop()
        forwarder.stopped.fulfil(())
        server.stop()
        return forwarder.log.withLock(\.self)
    }
}

/// Passes requests on with libcurl; the methods block the thread of a connection.
private final class Forwarder: Sendable {
    /// Headers that concern one connection (RFC 9110 §7.6.1), or that libcurl and libmicrohttpd write themselves.
    ///
    /// Without `Accept-Encoding`, a digest is that of the file. Without `Host`, the URL alone selects the server.
    private static let dropped: Set = [
        "connection", "keep-alive", "proxy-authenticate", "proxy-authorization", "proxy-connection", "te", "trailer",
        "transfer-encoding", "upgrade", "content-length", "expect", "host", "accept-encoding",
    ]

    private let client: HTTPClient
    private let requests: Share
    private let judge: RecordingProxy.Judge?
    let log = Mutex(ProxyLog())
    let stopped = Promise<Void>()

    init(_ client: HTTPClient, _ requests: Share, _ judge: RecordingProxy.Judge?) {
        self.requests = requests
        self.client = client
        self.judge = judge
    }

    func respond(to request: ProxyServer.Request) -> ProxyServer.Response {
        guard let wanted = ProxyTarget(request.url), !request.method.isEmpty,
            request.method.allSatisfy({ $0.isASCII && $0.isUppercase })
        else { return .init(status: 400, text: "the proxy needs a method and an absolute http or https URL") }
        let url = wanted.url
        var entry = ProxyLog.Entry(method: request.method, url: url, status: 403)
        do {
            let charge = try (try? requests.take()) ?? wait { [requests] in try await requests.waitForOne() }
            switch try decide(wanted) {
            case .deny(let reason): entry.failure = reason
            case .allow(let target):
                guard let converted = ProxyTarget(target), converted.url == url || request.method == "GET" else {
                    entry.failure = "a source policy can convert only a GET request, to an http or https URL"
                    break
                }
                let target = converted.url
                guard target == url || !converted.leavesDirectory else {
                    entry.failure = "a source policy has converted the request to a path with `..`"
                    break
                }
                entry.url = target
                let response = try send(request, to: target, isConverted: target != url)
                return relay(response, entry, charge)
            }
        } catch {
            entry.status = (error as? HTTPError)?.kind == .request ? 403 : 502
            entry.failure = error is CancellationError ? "the step ended first" : "\(error)"
        }
        log.withLock { [entry] in $0.add(entry) }
        return .init(status: entry.status, text: entry.failure ?? "")
    }

    /// Asks the policies about a URL and its normalised forms; a denial or a conversion of any of them applies.
    private func decide(_ target: ProxyTarget) throws -> ProxyDecision {
        guard let judge else { return .allow(url: target.url) }
        var converted: String?
        for form in target.normalForms + (target.normalForms.contains(target.url) ? [] : [target.url]) {
            switch try wait({ try await judge(form) }) {
            case .deny(let reason): return .deny(reason: reason)
            case .allow(let url): if url != form { converted = converted ?? url }
            }
        }
        return .allow(url: converted ?? target.url)
    }

    private func send(_ request: ProxyServer.Request, to url: String, isConverted: Bool) throws -> HTTPResponse {
        var upstream = HTTPRequest(request.method, url: url, body: request.body.isEmpty ? nil : HTTPBody(request.body))
        upstream.followsRedirects = false
        let leavesOrigin = isConverted && HTTPAddress(url)?.host != HTTPAddress(request.url)?.host
        let dropped = Self.dropped.union(leavesOrigin ? ["authorization", "cookie"] : [])
        // A lenient server could read a malformed header as a dropped one, or as the start of another request.
        upstream.headers = request.headers.filter { name, value in
            !dropped.contains(name.lowercased()) && name.utf8.allSatisfy { (0x21...0x7e).contains($0) }
                && !value.utf8.contains { $0 == 0x0a || $0 == 0x0d }
        }
        return try wait { [client, upstream] in try await client.send(upstream) }
    }

    private func relay(_ upstream: HTTPResponse, _ request: ProxyLog.Entry, _ charge: Charge) -> ProxyServer.Response {
        var entry = request
        entry.status = upstream.status
        entry.isPartial = upstream.status == 206
        entry.location = upstream.header("Location").flatMap { HTTPAddress($0, relativeTo: request.url)?.canonical }
        let length = upstream.header("Transfer-Encoding") == nil ? upstream.header("Content-Length") : nil
        // With an unknown size, libmicrohttpd sends a last chunk even where no body is allowed.
        let size = [204, 304].contains(upstream.status) ? 0 : length.flatMap { UInt64($0) }
        var (hasher, count, hasEnded) = (DigestHasher(), UInt64(0), false)
        var response = ProxyServer.Response(status: upstream.status, size: size) { [self] in
            let piece = try wait { try await upstream.body.next() }
            hasher.update(piece ?? [])
            count += UInt64(piece?.count ?? 0)
            hasEnded = piece == nil
            return piece
        }
        response.headers = upstream.headers.filter { !Self.dropped.contains($0.name.lowercased()) }
        if size == nil, request.method == "HEAD" { response.headers.append((name: "Connection", value: "close")) }
        response.end = { [self] in
            charge.end()
            if size.map({ $0 == count }) ?? hasEnded { entry.digest = hasher.finish() }
            log.withLock { [entry] in $0.add(entry) }
        }
        return response
    }

    /// Runs `body` in a task, which is cancelled when the proxy stops, and blocks until it has ended.
    private func wait<Value: Sendable>(_ body: @escaping @Sendable () async throws -> Value) throws -> Value {
        let (result, done) = (Promise<Value>(), DispatchSemaphore(value: 0))
        Task { [stopped] in
            do {
                let value = try await firstToEnd(body) {
                    try await stopped.value
                    throw CancellationError()
                }
                result.fulfil(value)
            } catch {
                result.fail(error)
            }
            done.signal()
        }
        done.wait()
        guard let outcome = result.outcome else { throw CancellationError() }
        return try outcome.get()
    }
}

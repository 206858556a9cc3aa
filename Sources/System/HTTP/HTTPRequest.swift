/// An HTTP request with its connection options.
package struct HTTPRequest: Sendable {
    /// The method, such as `GET`.
    package var method: String
    package var url: String
    /// The headers; `Authorization` is dropped on a redirect to another origin.
    package var headers: [(name: String, value: String)] = []
    package var body: HTTPBody?
    package var trust = HTTPTrust()
    /// Whether to accept and decode gzip; other content encodings are passed through.
    package var acceptsGzip = false
    /// Whether `HTTPClient.send` follows redirects, or returns them.
    package var followsRedirects = true
    /// Whether the server may have to fetch or store a large blob before it responds; see `HTTPLimits.blobTimeout`.
    package var transfersBlob = false
    /// Called when the request starts and stops waiting for the server.
    package var waiting: Notice?

    /// A callback whose `text` describes what the request is waiting for.
    package typealias Notice = @Sendable (_ text: String, _ isOver: Bool) -> Void

    package init(_ method: String = "GET", url: String, body: HTTPBody? = nil) {
        self.method = method
        self.url = url
        self.body = body
    }

    /// Sets a header, replacing any with the same name.
    package mutating func set(_ name: String, _ value: String) {
        headers.removeAll { $0.name.lowercased() == name.lowercased() }
        headers.append((name, value))
    }

    /// Returns the request that follows a redirect, or nil if `response` is not one.
    ///
    /// Credentials are not sent to another origin.
    package func redirected(by response: HTTPResponse) throws(HTTPError) -> HTTPRequest? {
        guard [301, 302, 303, 307, 308].contains(response.status), let location = response.header("Location") else {
            return nil
        }
        guard let old = HTTPAddress(response.url), let new = HTTPAddress(location, relativeTo: response.url) else {
            throw HTTPError(.request, "the server redirected to a malformed URL")
        }
        var next = self
        next.url = new.url
        if response.status == 303, method != "HEAD" {
            next.method = "GET"
            next.body = nil
        }
        if !new.hasOrigin(of: old) {
            next.headers.removeAll { ["authorization", "cookie", "host"].contains($0.name.lowercased()) }
        }
        return next
    }
}

/// A request body with random access, so that the request can be retried.
package struct HTTPBody: Sendable {
    /// Length in bytes.
    package var size: Int64
    /// Reads at most `count` bytes at `offset`; the result is empty only at the end.
    package var read: @Sendable (_ offset: Int64, _ count: Int) throws -> [UInt8]

    package init(size: Int64, read: @escaping @Sendable (_ offset: Int64, _ count: Int) throws -> [UInt8]) {
        self.size = size
        self.read = read
    }

    /// Creates a body from bytes in memory.
    package init(_ bytes: [UInt8]) {
        self.init(size: Int64(bytes.count)) { offset, count in Array(bytes.dropFirst(Int(offset)).prefix(count)) }
    }

    /// The bytes in a range within the body.
    package subscript(range: Range<Int64>) -> HTTPBody {
        HTTPBody(size: Int64(range.count)) { try read(range.lowerBound + $0, min($1, range.count - Int($0))) }
    }
}

/// The trusted certificate authorities and the client certificate of a TLS connection.
package struct HTTPTrust: Sendable, Hashable {
    /// Whether to skip the verification of the server's certificate.
    package var isInsecure = false
    /// Certificate authorities in PEM form, in addition to the system's.
    package var authorities: [UInt8] = []
    /// Whether `authorities` are the only ones.
    package var excludesSystemAuthorities: Bool = false
    /// Paths of the PEM files of a client certificate and its key.
    package var certificate: String?
    package var key: String?

    package init() {}
}

/// Timeouts, retries and other bounds of outgoing requests (`[http-client]` in the configuration file).
package struct HTTPLimits: Sendable, Hashable {
    /// The maximum number of redirects for one request.
    package static let redirectsMax = 10

    /// The time from the DNS lookup to the end of the TLS handshake.
    package var connectTimeout: Duration
    /// The time from the request to the first byte of the response.
    package var responseTimeout: Duration
    /// The time without progress on a request or response body.
    package var idleTimeout: Duration
    /// Replaces the response and idle timeouts of a blob transfer until the first byte of the response body.
    package var blobTimeout = Duration.seconds(600)
    /// The sum of the delays between the attempts of one operation; zero disables retries.
    package var retryTimeout = Duration.seconds(30)
    /// The delay before the first retry; each further delay doubles.
    package var retryDelay = Duration.milliseconds(250)
    /// The wait after which `HTTPRequest.waiting` is called.
    package var noticeDelay: Duration
    /// The maximum number of connections to one host; further requests are queued.
    package var connectionsPerHostMax: Int
    /// Restricts the destinations of requests that builds control; nil allows all.
    package var egress: EgressPolicy?
    /// The lists that each host must pass, also after a redirect.
    package var egressLists = EgressLists()

    /// Whether the policy of a build lets it reach this machine's loopback addresses.
    package var allowsLoopback: Bool { egress?.allowsLoopback != false }

    package init(
        connectTimeout: Duration = .seconds(15), responseTimeout: Duration = .seconds(30),
        idleTimeout: Duration = .seconds(30), noticeDelay: Duration = .seconds(3), connectionsPerHostMax: Int = 16
    ) {
        self.connectTimeout = connectTimeout
        self.responseTimeout = responseTimeout
        self.idleTimeout = idleTimeout
        self.noticeDelay = noticeDelay
        self.connectionsPerHostMax = connectionsPerHostMax
    }

    /// Whether a stored response may replace a request to a URL.
    ///
    /// False with egress lists or without loopback: only a request reveals the addresses and redirects that they block.
    package func maySkipRequest(to url: String) -> Bool {
        guard allowsLoopback, egressLists.isEmpty else { return false }
        return HTTPAddress(url).flatMap { try? DestinationCheck($0, limits: self, environment: .process) } != nil
    }
}

/// A failure to get a complete response.
package struct HTTPError: Error, Sendable, Hashable, CustomStringConvertible {
    package enum Kind: Sendable, Hashable {
        /// The DNS lookup failed, the connection was refused, or the connect timeout expired.
        case connect
        /// The TLS handshake failed.
        case tls
        /// The server accepted the connection, and then the response or idle timeout expired.
        case timedOut
        /// The connection broke, or the response was malformed.
        case broken
        /// The request cannot be sent, for example because of a malformed URL or an unreadable body.
        case request
    }

    package var kind: Kind
    /// The error message, without the URL.
    package var description: String
    /// Nil when the same request would fail again.
    package var retryReason: RetryReason?

    package init(_ kind: Kind, _ description: String, retryReason: RetryReason? = nil) {
        self.kind = kind
        self.description = description
        let usual: RetryReason? =
            switch kind {
            case .connect: .unreachable
            case .timedOut: .timeout
            case .broken: .serverError(retryAfter: nil)
            case .tls, .request: nil
            }
        self.retryReason = retryReason ?? usual
    }
}

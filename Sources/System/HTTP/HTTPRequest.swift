/// One request, with everything that its connection needs.
package struct HTTPRequest: Sendable {
    /// `GET`, `HEAD`, `POST`, `PUT` and their like.
    package var method: String
    package var url: String
    /// Names and values; an `Authorization` is not sent to another host that the answer redirects to.
    package var headers: [(name: String, value: String)]
    package var body: HTTPBody?
    package var trust: HTTPTrust
    /// Say that gzip is understood, and undo it; what is encoded otherwise comes as it is.
    package var acceptsGzip = false
    /// Whether `HTTPClient.send` follows redirects, or returns them.
    package var followsRedirects = true
    /// Whether the server may have to fetch or store a large blob before it responds; see `HTTPLimits.blob`.
    package var transfersBlob = false
    /// Told when the other side keeps the request waiting, and when that is over.
    package var waiting: Notice?

    /// `text` says for what the request waits.
    package typealias Notice = @Sendable (_ text: String, _ isOver: Bool) -> Void

    package init(_ method: String = "GET", url: String, body: HTTPBody? = nil) {
        self.method = method
        self.url = url
        headers = []
        self.body = body
        trust = HTTPTrust()
    }

    /// Sets a header in place of those of the same name.
    package mutating func set(_ name: String, _ value: String) {
        headers.removeAll { $0.name.lowercased() == name.lowercased() }
        headers.append((name, value))
    }

    /// The request that follows a redirect; nil when `answer` is none.
    ///
    /// Credentials do not go to another origin.
    package func redirected(by response: HTTPResponse) throws(HTTPError) -> HTTPRequest? {
        guard [301, 302, 303, 307, 308].contains(response.status), let location = response.header("Location") else {
            return nil
        }
        guard let old = HTTPAddress(response.url), let new = HTTPAddress(location, relativeTo: response.url) else {
            throw HTTPError(.request, "the server redirected to a malformed URL")
        }
        var next = self
        next.url = new.url
        if response.status == 303, method != "HEAD" { (next.method, next.body) = ("GET", nil) }
        if !new.hasOrigin(of: old) {
            next.headers.removeAll { ["authorization", "cookie", "host"].contains($0.name.lowercased()) }
        }
        return next
    }
}

/// Bytes to send, readable from any place, as often as a request is repeated.
package struct HTTPBody: Sendable {
    /// Length in bytes.
    package var size: Int64
    /// At most `count` bytes at `offset`; none only at the end.
    package var read: @Sendable (_ offset: Int64, _ count: Int) throws -> [UInt8]

    package init(size: Int64, read: @escaping @Sendable (_ offset: Int64, _ count: Int) throws -> [UInt8]) {
        self.size = size
        self.read = read
    }

    /// Bytes in memory.
    package init(_ bytes: [UInt8]) {
        self.init(size: Int64(bytes.count)) { offset, count in Array(bytes.dropFirst(Int(offset)).prefix(count)) }
    }
}

/// Whom a TLS connection trusts, and as whom it shows itself.
package struct HTTPTrust: Sendable, Hashable {
    /// Accept any certificate.
    package var isInsecure = false
    /// Certificate authorities in PEM form, in addition to the system's.
    package var authorities: [UInt8] = []
    /// Paths of the PEM files of a client certificate and its key.
    package var certificate: String?
    package var key: String?

    package init() {}
}

/// Timeouts, retries and other bounds of outgoing requests (`[http-client]` in the configuration file).
package struct HTTPLimits: Sendable, Hashable {
    /// Redirects that one request follows.
    package static let redirectsMax = 10

    /// From the look-up of the name to the end of the TLS handshake.
    package var connectTimeout: Duration
    /// From the request to the first byte of its answer.
    package var responseTimeout: Duration
    /// Between two pieces of a body, either way.
    package var idleTimeout: Duration
    /// Replaces both, until the first byte of the response body, for a request that transfers a blob.
    package var blobTimeout = Duration.seconds(600)
    /// The sum of the delays between the attempts of one operation; zero disables retries.
    package var retryTimeout = Duration.seconds(30)
    /// The first of these delays; each further one doubles.
    package var retryDelay = Duration.milliseconds(250)
    /// Wait after which `HTTPRequest.waiting` is told.
    package var noticeDelay: Duration
    /// Connections to one host; further requests wait for one of them.
    package var connectionsPerHostMax: Int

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
}

/// Why a request got no answer, or not all of it.
package struct HTTPError: Error, Sendable, Hashable, CustomStringConvertible {
    package enum Kind: Sendable, Hashable {
        /// The name has no address, nobody listens, or the connection did not open in time.
        case connect
        /// TLS could not be agreed on.
        case tls
        /// It accepted the connection and then said nothing for the time allowed.
        case timedOut
        /// The connection broke, or the answer made no sense.
        case broken
        /// The request itself cannot be sent: a malformed address, a file that cannot be read.
        case request
    }

    package var kind: Kind
    /// What happened, without the address.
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

internal import HTTP

/// A registry error, described in one line with its remedy.
package struct RegistryError: Error, Sendable, CustomStringConvertible {
    /// The categories that callers distinguish.
    package enum Kind: Sendable, Hashable {
        /// The registry has no such repository, tag or blob.
        case notFound
        /// Credentials are missing or invalid (401).
        case unauthorized
        /// The account lacks permission (403).
        case denied
        /// The connection failed or broke.
        case unreachable
        /// The registry accepted the connection but did not respond in time.
        case timedOut
        /// The TLS handshake failed.
        case tls
        /// The response violates the protocol, or its content does not match its digest.
        case invalid
        /// The request was not sent, for example because the build may not reach the host.
        case notSent
        /// The registry is overloaded or failing (429, 5xx), or rejected the request for another reason.
        case refused

        /// The kind of an unsuccessful response.
        init(status: Int) {
            switch status {
            case 401: self = .unauthorized
            case 403: self = .denied
            case 404: self = .notFound
            default: self = .refused
            }
        }
    }

    package var kind: Kind
    /// The requested image or blob.
    package var subject: String
    package var host: String
    /// The registry under whose name clients keep the login, if `host` is its token server.
    var loginHost: String?
    package var status: Int?
    /// The registry's message, or the connection error.
    package var detail: String
    /// The errors of the mirrors that were tried first, each with its host.
    package var mirrorErrors: [String] = []
    /// The reason to retry; nil if a retry would fail again.
    var cause: RetryReason?

    package init(_ kind: Kind, subject: String, host: String, status: Int? = nil, detail: String = "") {
        self.kind = kind
        self.subject = subject
        self.host = host
        self.status = status
        self.detail = detail
    }

    /// Whether the same request may succeed later.
    package var isTransient: Bool {
        switch kind {
        case .unreachable, .timedOut: true
        case .refused: status.map { $0 == 408 || $0 == 429 || $0 >= 500 } ?? false
        case .notFound, .unauthorized, .denied, .tls, .invalid, .notSent: false
        }
    }

    package var description: String { "\(subject): \(reason)" }

    /// The description without the subject, for callers that name it themselves.
    package var reason: String { ownReason + mirrorErrors.map { "; its mirror: " + $0 }.joined() }

    private var ownReason: String {
        switch kind {
        case .notFound: "not found (\(response))"
        case .unauthorized:
            "\(host) requires authentication (\(response)); run \"docker login \(loginHost ?? host)\" where the build is started, "
                + "correct DOCKER_AUTH_CONFIG if it is set, or check that the repository exists"
        case .denied:
            "\(host) denied access (\(response)); the account needs permission for this repository"
        case .unreachable:
            "cannot reach \(host): \(detail); check the host name, the port and that the registry is running"
        case .timedOut:
            "\(host) timed out: \(detail); check the registry, configure a mirror, "
                + "or raise the timeouts under [http-client]"
        case .tls:
            "no TLS connection to \(host): \(detail); for a registry without TLS set http = true, for one "
                + "with a private certificate set ca or insecure = true under [registry.\"\(host)\"], "
                + "and keypair if it requires a client certificate"
        case .invalid: "\(host) sent an invalid response: \(detail)"
        case .notSent: "cannot send a request to \(host): \(detail)"
        case .refused: "\(host) failed (\(response))"
        }
    }

    private var response: String {
        let code = status.map { "\(host) answered \($0)" } ?? host
        return detail.isEmpty ? code : code + ": " + detail
    }
}

package import Authorization
package import Cluster
package import ClusterModel
internal import Foundation
package import Gossip
package import HTTPServing
package import Logging
internal import Signatures
internal import SwiftProtobuf
internal import Synchronization

extension PeerService {
    /// Exchanges a client's token at a node that has the CA's key.
    package static let login = PeerService("login")
}

/// Exchanges OIDC tokens for client certificates, or forwards them to a member that has the CA's key.
package final class LoginService: NodeComponent {
    package typealias Request = Peerbuild_Peer_V1_LoginRequest
    package typealias Response = Peerbuild_Peer_V1_LoginResponse

    /// The requests of one address in a minute; all runners behind a NAT share them.
    static let tokensPerMinute = 600
    static let guestsPerMinute = 30
    /// Longer than a fetch of an issuer's keys; two attempts are shorter than the HTTP server's timeout.
    static let forwardTimeout = Duration.seconds(12)
    private static let forwardAttempts = 2
    /// The claims that the audit log records.
    private static let auditedClaims = [
        "iss", "sub", "ref", "event_name", "actor", "run_id", "pipeline_source", "user_login", "job_id",
        "build_number", "preferred_username",
    ]

    private let liveSettings: LiveSetting<LoginSettings>
    private let livePolicies: LiveSetting<ScopePolicies>
    let sign: CertificateSigner?
    let dialer: any PeerDialer
    let isRevoked: @Sendable (_ identity: String) -> Bool
    let keys: IssuerKeys
    private let limit = Mutex(LoginRateLimit())
    private let auditLog: Logger

    var settings: LoginSettings { liveSettings.current }
    var policies: ScopePolicies { livePolicies.current }

    /// `sign` is nil at a node without the CA's key.
    package init(
        _ settings: LiveSetting<LoginSettings>, policies: LiveSetting<ScopePolicies>, sign: CertificateSigner?,
        dialer: any PeerDialer, isRevoked: @escaping @Sendable (_ identity: String) -> Bool, jobs: TaskRegistry,
        logger: Logger
    ) {
        liveSettings = settings
        livePolicies = policies
        self.sign = sign
        self.dialer = dialer
        self.isRevoked = isRevoked
        keys = IssuerKeys(jobs: jobs, logger: logger)
        var auditLog = logger
        auditLog.logLevel = .notice
        self.auditLog = auditLog
    }

    package func register(in services: inout PeerServiceRegistry) {
        services.register(unary: .login) { request, _ in await self.serve(request) }
    }

    /// Responds to a client with a certificate in PEM form, or with the reason for a refusal.
    package func respond(_ http: HTTPServerRequest) async -> HTTPServerResponse {
        var request = Request()
        request.remote = http.address
        request.isGuest = http.query["guest"] == "true"
        request.publicKey = http.headers["public-key"].flatMap { Data(base64Encoded: $0) } ?? Data()
        let credentials = http.headers["authorization"]?.split(separator: " ") ?? []
        if credentials.count == 2, credentials[0].lowercased() == "bearer" { request.token = String(credentials[1]) }

        if let refusal = limitRate(of: http, kind: request.isGuest ? "guests" : "tokens") { return refusal }
        guard sign == nil else {
            let response = await serve(request)
            return .text(response.text, status: Int(response.status))
        }
        return await forward { [request] peer in
            let response: Response = try await dialer.call(.login, at: peer, request, timeout: Self.forwardTimeout)
            return .text(response.text, status: Int(response.status))
        }
    }

    /// Counts a request among those of its kind and address, and returns the response if there are too many.
    func limitRate(of http: HTTPServerRequest, kind: String) -> HTTPServerResponse? {
        let allowed = kind == "guests" ? Self.guestsPerMinute : Self.tokensPerMinute
        let source = "\(kind) " + http.address[..<(http.address.lastIndex(of: ":") ?? http.address.endIndex)]
        let count = limit.withLock { $0.count(source, at: Int(Date().timeIntervalSince1970)) }
        guard count > allowed else { return nil }
        let reason = "more than \(allowed) logins in a minute from this address; try again later"
        if count == allowed + 1 { audit("denied", http.path, .anonymous, from: http.address, ["reason": reason]) }
        var response = HTTPServerResponse.text(reason, status: 429)
        response.headers["Retry-After"] = "20"
        return response
    }

    /// Returns the response of a member that has the CA's key.
    func forward(_ call: (PeerID) async throws -> HTTPServerResponse) async -> HTTPServerResponse {
        let signers = dialer.signers
        for peer in signers.shuffled().prefix(Self.forwardAttempts) {
            if let response = try? await call(peer.id) { return response }
        }
        return .text(
            "no reachable node of this cluster issues certificates; start one with --login-ca-key", status: 503)
    }

    /// Decides a login with this node's rules, and records the outcome.
    package func serve(_ request: Request) async -> Response {
        var (identity, details) = (ClientIdentity.anonymous, [String: String]())
        do throws(LoginError) {
            guard let sign else { throw .unavailable("node \(dialer.name(of: dialer.selfID)) has no --login-ca-key") }
            identity = request.isGuest ? try guest() : try await self.identity(of: request.token, noting: &details)
            guard !isRevoked(identity.name) else { throw .denied(identity.revocation) }
            let certificate = try sign(identity, Array(request.publicKey), Int(settings.lifetime.components.seconds))
            details["scope"] = identity.scope.description
            audit("succeeded", AccessRules.loginPath, identity, from: request.remote, details)
            return .with {
                $0.status = 200
                $0.text = certificate
            }
        } catch {
            let (status, text) = refuse(error, AccessRules.loginPath, identity, from: request.remote, details)
            return .with {
                $0.status = UInt32(status)
                $0.text = text
            }
        }
    }

    /// Records a refusal, and returns the HTTP status and the text for the client.
    func refuse(
        _ error: LoginError, _ path: String, _ identity: ClientIdentity, from address: String,
        _ details: [String: String]
    ) -> (status: Int, text: String) {
        let (status, outcome) =
            switch error {
            case .malformed: (400, "denied")
            case .denied: (403, "denied")
            case .unavailable: (503, "failed")
            }
        audit(outcome, path, identity, from: address, details.merging(["reason": error.description]) { $1 })
        // The rules of nodes can differ, and the client does not choose the one that decides.
        return (status, "\(error) (node \(dialer.name(of: dialer.selfID)))")
    }

    /// Returns the certificates in the file of `--tlscacert`, which may have a key too.
    static func certificates(in path: String?) throws(LoginError) -> String {
        guard let path, let bundle = try? String(contentsOfFile: path, encoding: .utf8) else {
            throw .unavailable("--tlscacert cannot be read")
        }
        return bundle.matches(of: /-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----/).map { $0.output + "\n" }
            .joined()
    }

    private func guest() throws(LoginError) -> ClientIdentity {
        // 128 bits, so that no guest gets the scope of an earlier one.
        let id = String(UInt128.random(in: .min ... .max), radix: 16)
        guard let parent = settings.guestScope, let scope = CacheScope(parent.path + "/guest-" + id) else {
            throw .denied("this cluster admits no guests; log in with a token, or set login.guest-scope")
        }
        return ClientIdentity(name: "guest:" + id, role: .build, scope: scope)
    }

    /// Verifies a token and applies the first rule that matches; `details` receives verified claims.
    private func identity(
        of text: String, noting details: inout [String: String]
    ) async throws(LoginError)
        -> ClientIdentity
    {
        guard let signed = JSONWebSignature(text) else {
            throw .malformed("the header Authorization must be \"Bearer TOKEN\", with a signed OIDC token")
        }
        let token = try TokenClaims(header: signed.header, payload: signed.payload)
        let (settings, policies): (LoginSettings, ScopePolicies) = (settings, policies)
        let rules = settings.rules.filter { $0.issuer.url == token.issuer }
        guard !rules.isEmpty else {
            throw .denied("no login.rule has the token's issuer \(ClientIdentity.escaped(token.issuer)); add one")
        }
        // A person's ID token needs the checks of a sign-in, such as that of its nonce.
        guard token.issuer != settings.issuer || !token.audiences.contains(settings.clientID) else {
            throw .denied(
                "the token is meant for the sign-in of people; for jobs of this issuer, have an administrator set "
                    + "login.audience to another value than login.client-id")
        }
        try token.check(audience: settings.audience, at: Int64(Date().timeIntervalSince1970))
        // Two Kubernetes clusters can have the same issuer and different keys, so each rule's own keys count.
        var failure: LoginError?
        var verified: [LoginRule.Issuer: Bool] = [:]
        for rule in rules {
            if verified[rule.issuer] == nil {
                do throws(LoginError) {
                    verified[rule.issuer] = try await keys.keys(for: token, of: rule.issuer).contains(
                        where: signed.isSigned)
                } catch {
                    failure = error
                    verified[rule.issuer] = false
                }
            }
            guard verified[rule.issuer] == true else {
                // A later rule must not apply only because the keys of this one are missing.
                if let failure, try rule.identity(for: token.values, arrays: token.arrays) != nil { throw failure }
                if failure != nil { try rule.requireClaims(in: token) }
                continue
            }
            for claim in Self.auditedClaims { details[claim] = token.values[claim].map(ClientIdentity.escaped) }
            try rule.requireClaims(in: token)
            if let identity = try rule.identity(for: token.values, arrays: token.arrays, policies: policies) {
                return identity
            }
        }
        if let failure { throw failure }
        guard verified.values.contains(true) else { throw .denied("no key of \(token.issuer) has signed the token") }
        throw .denied(
            "no login.rule matches the token of \(details["sub"] ?? "this job"): "
                + "\(LoginRule.mismatch(of: token, with: settings.rules)); ask an administrator for one")
    }

    func audit(
        _ outcome: String, _ path: String, _ identity: ClientIdentity, from address: String, _ details: [String: String]
    ) {
        let fields = [
            "identity": ClientIdentity.escaped(identity.name), "role": identity.role.rawValue,
            "remote": ClientIdentity.escaped(address), "method": path, "outcome": outcome,
        ]
        auditLog.log(
            level: outcome == "succeeded" ? .notice : .warning, "audit",
            metadata: fields.merging(details) { $1 }.mapValues { .string($0) })
    }
}

extension PeerDialer {
    /// The live peers that have the CA's key.
    package var signers: [Member] { livePeers.filter { $0.metadata.capabilities.contains(.login) } }
}

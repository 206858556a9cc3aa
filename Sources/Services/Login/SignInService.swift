package import Authorization
package import Cluster
package import ClusterModel
internal import Foundation
internal import GoFormats
internal import HTTP
package import HTTPServing
internal import Interfaces
internal import OCI
internal import Synchronization
internal import Tasks

extension PeerService {
    /// Serves a step of a sign-in at a node that has the CA's key; the messages are JSON.
    static let signIn = PeerService("sign-in")
}

/// Signs people in with the company's OpenID provider: to the dashboard, and for certificates.
///
/// Each certificate needs a new confirmation by the provider, so a dashboard token can only ever read.
package final class SignInService: NodeComponent {
    private struct Request: Codable, Sendable {
        static let headerNames: Set = [
            "page", "purpose", "attempt", "state", "code", "public-key", "scope", "device-code", "device-secret",
            "renewal",
        ]

        let step: SignInStep
        let headers: [String: String]
        let remote: String
        let isOverLimit: Bool

        func bytes(_ name: String) -> Data? { headers[name].flatMap { Data(base64Encoded: $0) } }
    }

    private struct Response: Codable, Sendable {
        var status = 200
        let text: String

        var http: HTTPServerResponse { .text(text, status: status) }
    }

    /// The result of `finish`.
    private struct Session: Encodable {
        let token: String
        let person: Person
        var login: IssuedLogin?
    }

    /// The time that a person may spend at the provider.
    private static let attemptSeconds = 600
    /// The time for which a change waits for the other nodes; those that are slower get it by anti-entropy.
    private static let broadcastTimeout = Duration.seconds(2)
    private static let expiryInterval = Duration.seconds(60)

    private let logins: LoginService
    /// It has the provider's discovery document, and is replaced when the settings change.
    private let lastProvider: Mutex<IdentityProvider?> = Mutex(nil)
    private let pageURL: String?
    private let authorityPath: String?
    private let tokens: AccessTokenSigner
    private let map: ReplicatedMap<SignInRecord>

    /// `pageURL` is the dashboard's shared URL, and `authorityPath` the file with the certificates of the CAs.
    package init(
        _ logins: LoginService, pageURL: String?, authorityPath: String?, tokens: AccessTokenSigner,
        maps: ReplicatedMaps
    ) throws {
        self.logins = logins

        self.pageURL = pageURL
        self.authorityPath = authorityPath
        self.tokens = tokens
        map = try maps.open(SignInRecord.self, named: "sign-ins")
    }

    private var provider: IdentityProvider? {
        let settings: LoginSettings = logins.settings
        return lastProvider.withLock { provider in
            if provider?.settings != settings { provider = IdentityProvider(settings, keys: logins.keys) }
            return provider
        }
    }

    private var now: Int { Int(UnixTime.seconds) }
    private var keyPath: String { logins.settings.authorityKey ?? "" }

    package var stateUsage: [StateLimit: Int] { [.signIns: map.table.entries.count] }

    package func register(in services: inout PeerServiceRegistry) {
        services.register(.signIn) { stream, _ in
            let request = try JSONDecoder().decode(Request.self, from: Data(try await stream.receive() ?? []))
            try await stream.send(Array(try JSONEncoder().encode(await self.serve(request))))
            await stream.finish()
        }
    }

    /// Drops expired records, until the task is cancelled.
    package func run() async {
        repeat {
            map.remove(map.table.entries.filter { [now] in $0.expiry < now })
        } while (try? await Task.sleep(for: Self.expiryInterval)) != nil
    }

    /// Returns why people cannot sign in at this node's provider; nil if they can, or if it has none.
    package func providerProblem() async -> String? {
        do { try await provider?.check() } catch { return error.description }
        return nil
    }

    /// Whether the person who got a token has signed out.
    package func hasEnded(_ token: AccessToken) -> Bool { token.signIn.flatMap { map.table[$0] }?.hasEnded == true }

    /// Responds to a request for `AccessRules.signInPath`.
    package func respond(_ http: HTTPServerRequest) async -> HTTPServerResponse {
        let step = SignInStep(rawValue: http.query["step"] ?? "")
        // Behind a load balancer, strangers share everybody's address. So beyond its limit, only the steps that make
        // the node call the provider for a stranger are refused, and the failures of the others are not audited.
        let overLimit = logins.limitRate(of: http, kind: "people")
        if let overLimit, step == .start || step == .finish { return overLimit }
        do throws(LoginError) {
            // Browsers send `Origin` with a GET only for another site; programs send neither header.
            guard ["same-origin", "none", nil].contains(http.headers["sec-fetch-site"]), http.headers["origin"] == nil
            else { throw .denied("the request comes from another site") }
            guard let step, http.method == "GET" else { throw .malformed("the request names no step of a sign-in") }
            // This must work while the nodes with the CA's key are down.
            guard step != .signOut else { return try await signOut(http) }
            let request = Request(
                step: step, headers: http.headers.filter { Request.headerNames.contains($0.key) }, remote: http.address,
                isOverLimit: overLimit != nil)
            guard logins.sign == nil else { return await serve(request).http }
            return await logins.forward { peer in
                try await logins.dialer.withStream(.signIn, to: peer, timeout: LoginService.forwardTimeout) { stream in
                    try await stream.send(Array(try JSONEncoder().encode(request)))
                    return try JSONDecoder().decode(Response.self, from: Data(try await stream.receive() ?? []))
                }.http
            }
        } catch {
            if let overLimit { return overLimit }
            let (status, text) = logins.refuse(
                error, http.path, .anonymous, from: http.address, ["target": step?.rawValue ?? ""])
            return .text(text, status: status)
        }
    }

    private func signOut(_ http: HTTPServerRequest) async throws(LoginError) -> HTTPServerResponse {
        let text = String(http.headers["authorization"]?.split(separator: " ").last ?? "")
        guard let token = tokens.verify(text, for: .dashboard), let key = token.signIn else {
            throw .denied("the request has no token of a sign-in")
        }
        await spread(await map.update { _ in [SignInRecord(key: key, name: token.name, expiry: token.expiry).ended] })
        logins.audit("succeeded", http.path, token.identity, from: http.address, ["target": "sign-out"])
        return .text("{}")
    }

    // MARK: At a node with the CA's key

    /// Decides a step, and records its outcome unless it has given nothing.
    private func serve(_ request: Request) async -> Response {
        var identity = ClientIdentity.anonymous
        var details = ["target": request.step.rawValue]
        do throws(LoginError) {
            let result: any Encodable
            switch request.step {
            case .offer: return try Self.json(offer())
            case .start: return try Self.json(await start(request))
            case .finish: result = try await finish(request, &identity, &details)
            case .renew: result = try await renew(request, &identity)
            case .collect:
                guard let login = try await collect(request, &identity) else { return Response(status: 202, text: "") }
                result = login
            case .signOut: throw .malformed("a sign-out is not forwarded")
            }
            details["scope"] = ([identity.scope] + identity.otherScopes).map(\.description).joined(separator: "+")
            logins.audit("succeeded", AccessRules.signInPath, identity, from: request.remote, details)
            return try Self.json(result)
        } catch {
            if request.isOverLimit, identity == .anonymous { return Response(status: 429, text: "\(error)") }
            let (status, text) = logins.refuse(error, AccessRules.signInPath, identity, from: request.remote, details)
            return Response(status: status, text: text)
        }
    }

    private func offer() throws(LoginError) -> LoginOffer {
        LoginOffer(
            page: provider == nil ? nil : pageURL, authority: try LoginService.certificates(in: authorityPath),
            addresses: logins.settings.addresses)
    }

    /// Returns the provider and the redirect address, which must be that of the requesting page.
    private func provider(for request: Request) throws(LoginError) -> (IdentityProvider, redirect: String) {
        guard let provider, let redirect = pageURL.map({ $0 + "/" }) else {
            throw .denied("this cluster has no provider to sign in with; have an administrator set login.issuer")
        }
        // At any other address, the page would lose its attempt, or another site would get the code.
        guard let page = request.headers["page"].flatMap({ HTTPAddress($0)?.canonical }),
            page == HTTPAddress(redirect)?.canonical
        else { throw .denied("the redirect address of this cluster is \(redirect); sign in there") }
        return (provider, redirect)
    }

    private func start(_ request: Request) async throws(LoginError) -> [String: String] {
        let (provider, redirect) = try provider(for: request)
        guard let purpose = SignInAttempt.Purpose(rawValue: request.headers["purpose"] ?? "") else {
            throw .malformed("the header Purpose must be dashboard, certificate or device")
        }
        if purpose == .device { _ = try Self.deviceKey(request.headers["device-code"]) }
        let attempt = SignInAttempt(purpose: purpose, redirect: redirect, expiry: now + Self.attemptSeconds)
        return [
            "url": try await provider.authorizationURL(of: attempt),
            "attempt": try attempt.sealed(withKeyAt: keyPath).base64EncodedString(),
        ]
    }

    private func finish(
        _ request: Request, _ identity: inout ClientIdentity, _ details: inout [String: String]
    ) async throws(LoginError) -> Session {
        let (provider, _) = try provider(for: request)
        let attempt = try SignInAttempt(sealed: request.bytes("attempt"), withKeyAt: keyPath)
        details["target"] = attempt.purpose.rawValue
        guard request.headers["state"] == attempt.state else {
            throw .denied("the state is not that of this browser's sign-in; sign in again")
        }
        guard now <= attempt.expiry else { throw .denied("the sign-in has taken too long; sign in again") }
        // Not left to the provider, which may accept a code twice, or revoke the tokens of its first use.
        guard map.table[attempt.state] == nil else { throw .denied("the code was used before; sign in again") }
        let confirmed = try await provider.redeem(request.headers["code"] ?? "", of: attempt)
        let subject = confirmed.claims.values["sub"] ?? ""
        details["sub"] = ClientIdentity.escaped(subject)
        let person = try self.person(confirmed.claims)
        // The record must outlast the attempt.
        let expiry = max(attempt.expiry, now + Int(logins.settings.sessionLifetime.components.seconds))
        var records = [SignInRecord(key: attempt.state, name: person.name, expiry: expiry)]
        let token = AccessToken(for: person, signIn: records[0])
        identity = token.identity
        guard let text = try? tokens.sign(token, for: .dashboard) else { throw .unavailable("cannot sign a token") }
        var session = Session(token: text, person: person)
        switch attempt.purpose {
        case .dashboard: break
        case .certificate:
            // Nothing renews it.
            session.login = try issue(
                to: person, in: request.headers["scope"], request.bytes("public-key"),
                for: logins.settings.sessionLifetime, as: &identity)
        case .device:
            let login = DeviceLogin(
                issuer: confirmed.claims.issuer, subject: subject, person: person, refreshToken: confirmed.refreshToken)
            let approval = DeviceApproval(
                key: try Self.deviceKey(request.headers["device-code"]), expiry: now + DeviceCode.seconds, login: login)
            records.append(
                SignInRecord(
                    key: approval.key, name: person.name, expiry: approval.expiry,
                    approval: Array(try approval.sealed(withKeyAt: keyPath))))
        }
        try await change { [records] table throws(LoginError) in
            for record in records { try table.admit(record) }
            return records
        }
        return session
    }

    private func person(_ claims: TokenClaims) throws(LoginError) -> Person {
        try Person(claims, settings: logins.settings, policies: logins.policies, isRevoked: logins.isRevoked)
    }

    /// Returns nil while nobody has approved the device's code.
    private func collect(_ request: Request, _ identity: inout ClientIdentity) async throws(LoginError) -> IssuedLogin?
    {
        let code = DeviceCode.text(
            secret: request.headers["device-secret"] ?? "", publicKey: request.headers["public-key"] ?? "",
            scope: request.headers["scope"]
        ) { Digest.of($0).bytes }
        let key = try Self.deviceKey(code)
        guard let record = map.table[key], now <= record.expiry else { return nil }
        let used = LoginError.denied("the device code was used before; run `peerbuild login` again")
        guard !record.hasEnded else { throw used }
        var login = try DeviceApproval.login(in: record, withKeyAt: keyPath, at: now)
        login.publicKey = request.bytes("public-key")
        login.scope = request.headers["scope"]
        let issued = try issue(login, as: &identity)
        try await change { table throws(LoginError) in
            guard table[key]?.hasEnded == false else { throw used }
            return [record.ended]
        }
        return issued
    }

    private func renew(_ request: Request, _ identity: inout ClientIdentity) async throws(LoginError) -> IssuedLogin {
        var login = try DeviceLogin(sealed: request.bytes("renewal"), withKeyAt: keyPath)
        identity = try login.person.identity(in: login.scope)
        guard !logins.isRevoked(identity.name) else { throw .denied(identity.revocation) }
        guard let provider, login.issuer == logins.settings.issuer, let token = login.refreshToken,
            login.publicKey != nil
        else { throw .denied("the login is not one of this cluster's provider; run `peerbuild login` again") }
        let confirmed = try await provider.refresh(token, subject: login.subject)
        let person = try self.person(confirmed.claims)
        // With fewer claims, another rule could give a wider scope, or a name that a revocation does not cover.
        guard confirmed.hasIDToken || person.isWithin(login.person) else {
            throw .denied(
                "the provider has not confirmed the name \(login.person.name) with its scopes; run `peerbuild login` again"
            )
        }
        login.person = person
        login.refreshToken = confirmed.refreshToken
        return try issue(login, as: &identity)
    }

    /// Issues a device's certificate, with the means to renew it.
    private func issue(_ login: DeviceLogin, as identity: inout ClientIdentity) throws(LoginError) -> IssuedLogin {
        var issued = try issue(
            to: login.person, in: login.scope, login.publicKey, for: logins.settings.lifetime, as: &identity)
        var next = login
        next.scope = issued.scope
        if login.refreshToken != nil { issued.renewal = try next.sealed(withKeyAt: keyPath).base64EncodedString() }
        return issued
    }

    private func issue(
        to person: Person, in scope: String?, _ publicKey: Data?, for lifetime: Duration,
        as identity: inout ClientIdentity
    ) throws(LoginError) -> IssuedLogin {
        identity = try person.identity(in: scope)
        guard !logins.isRevoked(identity.name) else { throw .denied(identity.revocation) }
        guard let sign = logins.sign else { throw .unavailable("this node has no --login-ca-key") }
        let seconds = Int(lifetime.components.seconds)
        return IssuedLogin(
            certificate: try sign(identity, Array(publicKey ?? Data()), seconds), for: identity, of: person,
            seconds: seconds)
    }

    // MARK: Records

    /// Atomically adds the records that `make` derives from this node's, and sends them to all members.
    private func change(
        _ make: (EntryTable<SignInRecord>) throws(LoginError) -> [SignInRecord]
    ) async throws(LoginError) {
        do { await spread(try await map.update(make)) } catch { throw error as? LoginError ?? .unavailable("\(error)") }
    }

    private func spread(_ records: [SignInRecord]) async {
        let broadcast = map.broadcast(records)
        // A failure is logged, and the write is repeated.
        try? await map.persist()
        _ = try? await withTimeout(Self.broadcastTimeout) { await broadcast.unconfirmed() }
    }

    private static func deviceKey(_ typed: String?) throws(LoginError) -> String {
        guard let code = typed.flatMap(DeviceCode.normalized) else {
            throw .malformed("the code must have 16 letters and digits, as `peerbuild login` prints it")
        }
        return "device " + code
    }

    private static func json(_ value: any Encodable) throws(LoginError) -> Response {
        guard let data = try? JSONEncoder().encode(value) else { throw .unavailable("cannot encode the response") }
        return Response(text: String(decoding: data, as: UTF8.self))
    }
}

internal import Authorization
internal import Client
internal import Foundation
internal import GRPCTransport
internal import HTTP
internal import OCI
internal import Sodium
internal import Tasks

/// The client of a cluster's sign-in, for `peerbuild login` and the renewal of its certificate.
struct SignInClient: Sendable {
    /// The cluster has refused a step; the same request would fail again.
    struct Refusal: Error, CustomStringConvertible, UserFacing {
        let description: String
    }

    private static let pollInterval = Duration.seconds(2)
    /// Longer than a node waits for the provider.
    private static let requestTimeout = Duration.seconds(15)
    private static let responseBytesMax = 256 << 10
    /// A certificate is renewed after this part of its lifetime, so that a build starts with most of it.
    fileprivate static let renewalDivisor = 4
    /// The time after a failed renewal in which commands use a valid certificate without trying again.
    private static let retrySeconds = 60

    let login: ClientContext.Login

    private static var now: Int { Int(Date.now.timeIntervalSince1970) }

    func offer() async throws -> LoginOffer {
        guard let offer: LoginOffer = try await send(.offer, [:]) else {
            throw CommandError("\(login.url) sent nothing")
        }
        return offer
    }

    /// Has a person approve a new code at the dashboard `page`, and returns the certificate of a public key.
    func signIn(at page: String, publicKey: [UInt8], scope: String?) async throws -> IssuedLogin {
        let secret = Data(RandomBytes.make(32)).base64EncodedString()
        let (key, link) = (Data(publicKey).base64EncodedString(), page + "/#device")
        let code = DeviceCode.text(secret: secret, publicKey: key, scope: scope) { Digest.of($0).bytes }
        Terminal.printError("Open \(link) in a browser on any machine, and enter this code:\n\n    \(code)\n")
        Terminal.printError("Waiting for the approval. If the page shows a refusal, press Ctrl-C.")
        Self.openBrowser(link)
        var headers = ["Device-Secret": secret, "Public-Key": key]
        headers["Scope"] = scope
        let deadline = ContinuousClock.now + .seconds(DeviceCode.seconds)
        var failure = "nobody has entered the code"
        while .now < deadline {
            try await Task.sleep(for: Self.pollInterval)
            do {
                if let issued: IssuedLogin = try await send(.collect, headers) { return issued }
            } catch let error as CommandError {
                failure = error.description
            }
        }
        throw CommandError("the login has timed out: \(failure); run `peerbuild login` again")
    }

    /// Starts the desktop's browser, if there is one; the person can also open the link by hand.
    private static func openBrowser(_ link: String) {
        let variables = ProcessInfo.processInfo.environment.filter { !$0.value.isEmpty }
        let hasDesktop = variables["DISPLAY"] ?? variables["WAYLAND_DISPLAY"] != nil
        guard link.hasPrefix("https://"), let program = variables["BROWSER"] ?? (hasDesktop ? "xdg-open" : nil) else {
            return
        }
        let process = Process()
        process.executableURL = URL(filePath: "/usr/bin/env")
        process.arguments = [program, link]
        process.standardInput = FileHandle.nullDevice
        process.standardOutput = FileHandle.nullDevice
        process.standardError = FileHandle.nullDevice
        try? process.run()
    }

    /// Renews the certificate of a context if that is due.
    ///
    /// While the certificate is valid, a failure is only a warning, so a provider that is down stops no build.
    static func renewIfDue(_ context: ClientContext, in store: ContextStore) async throws {
        guard let path = context.certificate else { return }
        func isDue(_ login: ClientContext.Login?) -> Bool {
            login?.renewal != nil && min(login?.renewAt ?? 0, CertificateAuthority.expiry(in: path)) <= now
        }
        var failure: (any Error)?
        do {
            guard isDue(context.login) else { return try checkExpiry(of: context, failure: nil) }
            // Under the lock, because a provider may accept each refresh token only once.
            try await store.update(context.name) { context in
                guard isDue(context.login), let login = context.login, let renewal = login.renewal else { return }
                do {
                    let issued: IssuedLogin? = try await SignInClient(login: login).send(.renew, ["Renewal": renewal])
                    guard let issued else { return }
                    context.login?.record(issued)
                    try ContextStore.replace(path, with: issued.certificate)
                } catch {
                    failure = error
                    context.login?.renewAt = now + retrySeconds
                }
            }
        } catch let error as CommandError {
            failure = error
        }
        try Task.checkCancellation()
        try checkExpiry(of: context, failure: failure)
        if let failure {
            Terminal.printError("peerbuild: the certificate was not renewed, but is still valid: \(failure)")
        }
    }

    private static func checkExpiry(of context: ClientContext, failure: (any Error)?) throws(Refusal) {
        guard let path = context.certificate, CertificateAuthority.expiry(in: path) < now else { return }
        let state = access(path, R_OK) == 0 ? "has expired" : "cannot be read"
        let remedy = context.login == nil ? "replace it with one from `peerbuild cert issue`" : "run `peerbuild login`"
        throw Refusal(
            description: "the certificate of the context \(context.name) (\(path)) \(state)"
                + (failure.map { ", and was not renewed: \($0)" } ?? "")
                + "; \(remedy), or select the local node with `peerbuild context use default`")
    }

    /// Returns nil for a step that is not done yet.
    ///
    /// - Throws: `Refusal`, or `CommandError` if the step may succeed later.
    private func send<Result: Decodable>(_ step: SignInStep, _ headers: [String: String]) async throws -> Result? {
        var request = HTTPRequest(url: login.url + AccessRules.signInPath + "?step=" + step.rawValue)
        request.followsRedirects = false
        request.trust.authorities = Array((login.authority ?? "").utf8)
        for (name, value) in headers { request.set(name, value) }
        let client = HTTPClient()
        defer { client.shutdown() }
        let action = "cannot log in at \(login.url)"
        let (status, body): (Int, [UInt8])
        do {
            (status, body) = try await withTimeout(Self.requestTimeout, orThrow: CommandError("\(action): timeout")) {
                [request] in
                let response = try await client.send(request)
                return (response.status, try await response.bytes(upTo: Self.responseBytesMax) ?? [])
            }
        } catch let error as HTTPError {
            throw CommandError("\(action): \(error)\(TokenFlags.remedy(for: error))")
        }
        guard status != 202 else { return nil }
        if status == 200, let result = try? JSONDecoder().decode(Result.self, from: Data(body)) { return result }
        let reason = ScreenText.oneLine(
            String(String(decoding: body, as: UTF8.self).prefix { !$0.isNewline }.prefix(500)))
        guard [400, 403].contains(status) else { throw CommandError("\(action): \(reason) (status \(status))") }
        throw Refusal(description: "\(action): \(reason)")
    }
}

extension ClientContext.Login {
    /// Keeps the means and the time to renew a certificate that was just issued.
    mutating func record(_ issued: IssuedLogin) {
        renewal = issued.renewal
        renewAt = Int(Date.now.timeIntervalSince1970) + issued.seconds / SignInClient.renewalDivisor
    }
}

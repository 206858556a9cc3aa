internal import ArgumentParser
internal import Authorization
internal import Foundation
internal import GRPCTransport
internal import GoFormats
internal import HTTP

/// `peerbuild login`.
struct LoginCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "login", abstract: "Exchange a CI job's OIDC token for a client certificate",
        discussion: """
            Without --token-file, the token is $\(TokenFlags.tokenVariable), is requested from GitHub Actions, or is \
            read from \(TokenFlags.kubernetesTokenPath) (Kubernetes). Prints the `docker buildx create` command that uses the \
            certificate.
            """)

    @Argument(help: "HTTP port of a node or load balancer, such as https://builds.example.com:7980")
    var url: String
    @Option(name: .customLong("tlscacert"), help: ArgumentHelp("Certificate of the cluster's CA", valueName: "path"))
    var authority: String
    @Option(help: ArgumentHelp("Directory for ca.pem, cert.pem and key.pem, which are replaced", valueName: "dir"))
    var out: String
    @OptionGroup var token: TokenFlags
    @Option(
        help: ArgumentHelp(
            "Address in the printed command (default: port 1234 of the URL's host)", valueName: "address"))
    var addr: String?

    func run() async throws {
        let key = try CertificateAuthority.makeClientKey()
        let certificate = try await token.certificate(for: key.publicKey, at: url, authority: authority).text
        let ca = try TokenFlags.read(authority)
        for name in ["ca", "cert", "key"] { unlink("\(out)/\(name).pem") }
        try CertCommand.write([("ca.pem", ca), ("key.pem", key.privateKey), ("cert.pem", certificate)], to: out)
        let address = addr ?? "tcp://\(HTTPAddress(url)?.host ?? ""):1234"
        Terminal.printResult(CertCommand.buildxCommand(directory: out, address: address))
    }
}

/// The flags that select the OIDC token of a login.
struct TokenFlags: ParsableArguments {
    static let tokenVariable = "PEERBUILD_ID_TOKEN"
    static let kubernetesTokenPath = "/var/run/secrets/peerbuild/token"
    private static let responseBytesMax = 64 << 10

    @Option(help: ArgumentHelp("Read the token from this file", valueName: "path"))
    var tokenFile: String?
    @Option(help: "Audience of the token that is requested from GitHub Actions")
    var audience = LoginSettings.defaultAudience
    @Flag(help: "Log in as a guest if the job has no token, as in a pull request from a fork")
    var allowGuest = false

    /// Exchanges the token for the certificate of a public key, at the HTTP port `url`; `authority` is the CA's file.
    func certificate(
        for publicKey: [UInt8], at url: String, authority: String
    ) async throws -> (text: String, isGuest: Bool) {
        guard let server = HTTPAddress(url), server.scheme == "https" else {
            throw CommandError(usage: "\"\(url)\" must be a URL with https, such as https://builds.example.com:7980")
        }
        let client = HTTPClient()
        defer { client.shutdown() }
        let (ca, token) = (try Self.read(authority), try await findToken(with: client))
        guard token != nil || allowGuest else {
            throw CommandError(
                "found no OIDC token; on GitHub Actions grant `id-token: write`, on GitLab CI declare "
                    + "\(Self.tokenVariable) in id_tokens, in a pod mount one at \(Self.kubernetesTokenPath), "
                    + "or use --token-file or --allow-guest")
        }
        var request = HTTPRequest(url: server.origin + AccessRules.loginPath + (token == nil ? "?guest=true" : ""))
        request.trust.authorities = Array(ca.utf8)
        request.set("Public-Key", Data(publicKey).base64EncodedString())
        if let token { request.set("Authorization", "Bearer " + token.filter { !$0.isWhitespace }) }
        let certificate = try await Self.send(request, with: client, to: "log in at \(server.origin)")
        guard certificate.hasPrefix("-----BEGIN CERTIFICATE-----") else {
            throw CommandError("\(server.origin) sent no certificate; name the HTTP port of a node")
        }
        if token == nil { Terminal.printError("The job has no OIDC token, so it is logged in as a guest.") }
        return (certificate, token == nil)
    }

    private func findToken(with client: HTTPClient) async throws -> String? {
        if let tokenFile { return try Self.read(tokenFile) }
        let environment = ProcessInfo.processInfo.environment.filter { !$0.value.isEmpty }
        if let token = environment[Self.tokenVariable] { return token }
        guard let url = environment["ACTIONS_ID_TOKEN_REQUEST_URL"],
            let bearer = environment["ACTIONS_ID_TOKEN_REQUEST_TOKEN"]
        else { return access(Self.kubernetesTokenPath, F_OK) == 0 ? try Self.read(Self.kubernetesTokenPath) : nil }
        var request = HTTPRequest(
            url: url + (url.contains("?") ? "&" : "?") + "audience=" + PercentEncoding.encode(audience))
        request.set("Authorization", "Bearer " + bearer)
        let text = try await Self.send(request, with: client, to: "get a token from GitHub Actions")
        guard let token = JSONValue(parsing: Array(text.utf8))?["value"]?.string else {
            throw CommandError("the response of $ACTIONS_ID_TOKEN_REQUEST_URL has no token; run the job again")
        }
        return token
    }

    /// Returns the body of a successful response, after retrying temporary failures.
    private static func send(_ request: HTTPRequest, with client: HTTPClient, to action: String) async throws -> String
    {
        var request = request
        request.followsRedirects = false
        do {
            let response = try await client.send(retrying: Backoff(HTTPLimits())) { request }
            let text = String(decoding: try await response.bytes(upTo: responseBytesMax) ?? [], as: UTF8.self)
            guard response.status != 200 else { return text }
            throw CommandError("cannot \(action): \(text.prefix { !$0.isNewline }) (status \(response.status))")
        } catch let error as HTTPError {
            let isClientAPI = "\(error)".contains("certificate required")
            throw CommandError(
                "cannot \(action): \(error)\(isClientAPI ? "; name the HTTP port, by default 7980" : "")")
        }
    }

    static func read(_ path: String) throws -> String {
        guard let data = try? FileHandle(forReadingAtPath: path)?.readToEnd() else {
            throw CommandError("\(path) is empty or cannot be read; check the path and its permissions")
        }
        return String(decoding: data, as: UTF8.self)
    }
}

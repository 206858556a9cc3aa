internal import ArgumentParser
internal import Authorization
internal import Client
internal import ClusterModel
internal import Foundation
internal import GRPCTransport
internal import GoFormats
internal import HTTP
internal import Interfaces
internal import TextFiles

/// `peerbuild login`.
struct LoginCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "login", abstract: "Log in to a cluster, as a person or as a CI job",
        discussion: """
            A person signs in with a browser, and later commands renew the certificate. A job presents its OIDC token: \
            $\(TokenFlags.tokenVariable), one from GitHub Actions, or \(TokenFlags.kubernetesTokenPath) (Kubernetes). \
            Saves a context, and prints the `docker buildx create` command that uses the certificate.
            """)

    @Argument(
        help: ArgumentHelp(
            "URL of the dashboard, or a host with the HTTP port 7980 (default: that of the current context)",
            valueName: "address"))
    var url: String?
    @Option(
        name: .customLong("tlscacert"),
        help: ArgumentHelp("Certificate of the CA of that address, if the system does not trust it", valueName: "path"))
    var authority: String?
    @Option(help: "Scope of a person's certificate (default: the first in which the person may build)")
    var scope: String?
    @Option(
        help: ArgumentHelp(
            "Directory for ca.pem, cert.pem and key.pem, which are replaced (default: the context's)", valueName: "dir")
    )
    var out: String?
    @OptionGroup var token: TokenFlags
    @Option(
        help: ArgumentHelp(
            "Addresses to connect to (default: those that the cluster names, or port 1234 of the host)",
            valueName: "address"))
    var addr: String?

    func validate() throws {
        if let scope, scope != "/", scope.isEmpty || CacheScope(scope) == nil {
            throw ValidationError("--scope: \"\(scope)\" must be / or \(CacheScope.syntax)")
        }
    }

    func run() async throws {
        let (environment, store) = (ProcessInfo.processInfo.environment, ContextStore())
        var login = try target(environment, store)
        let key = try CertificateAuthority.makeClientKey()
        let certificate: String
        let offer: LoginOffer
        // Nobody opens a link in the log of a job.
        if token.isSelected || CIJob.isActive() {
            guard scope == nil else { throw CommandError(usage: "--scope is for people; a job's rule gives its scope") }
            certificate = try await token.certificate(for: key.publicKey, at: login.url, trusting: login.authority).text
            offer = try await SignInClient(login: login).offer()
        } else {
            offer = try await SignInClient(login: login).offer()
            guard let page = offer.page else {
                throw CommandError(
                    "people cannot sign in to this cluster, which has no login.issuer; " + TokenFlags.missing)
            }
            let issued = try await SignInClient(login: login).signIn(at: page, publicKey: key.publicKey, scope: scope)
            Self.report(issued)
            certificate = issued.certificate
            login.record(issued)
        }
        let host = HTTPAddress(login.url)?.host ?? ""
        let named = offer.addresses.isEmpty ? nil : offer.addresses.joined(separator: ",")
        let addresses = try APIAddress.list(addr ?? named ?? "tcp://\(host):1234").map(\.description)
        if addr ?? named == nil, HTTPAddress(login.url)?.port == nil {
            Terminal.printError("warning: the cluster sets no login.address; if \(addresses[0]) is wrong, add --addr")
        }
        var context = ClientContext(host: host, addresses: addresses)
        context.login = login
        // An Ingress may have another CA than the nodes.
        let (given, offered) = (login.authority ?? "", offer.authority)
        let bundle =
            given.contains(offered) || offered.isEmpty ? given : offered + (offered.contains(given) ? "" : given)
        let files = [("ca.pem", bundle), ("key.pem", key.privateKey), ("cert.pem", certificate)]
        if let out {
            for (name, _) in files { unlink("\(out)/\(name)") }
            try CertificateFiles.write(files, to: out)
            context.useFiles(in: out)
            await store.saveOrWarn(context)
        } else {
            context = try await store.save(context, files: files)
            Terminal.printError("peerbuild now uses the context \(context.name).")
        }
        Terminal.printError(
            login.renewal == nil
                ? "For buildx, run `peerbuild connect`, or without failover:"
                : "For buildx, run `peerbuild connect`, which renews the certificate, or without renewal and failover:")
        let directory = URL(filePath: context.certificate ?? "").deletingLastPathComponent().path
        Terminal.printResult(CertificateFiles.buildxCommand(directory: directory, address: addresses[0]))
    }

    /// Returns the HTTP port to log in at, with the CA that is given now or was given before.
    private func target(_ environment: [String: String], _ store: ContextStore) throws -> ClientContext.Login {
        let name = environment[ConnectionFlags.contextVariable]?.nonEmpty ?? store.current
        guard let text = url ?? (try? store.read(name))?.login?.url else {
            throw CommandError(usage: "name the cluster, as in `peerbuild login https://builds.example.com`")
        }
        let base: String = try Self.baseURL(text)
        let path = authority ?? environment[TLSFlags.authorityVariable]?.nonEmpty
        let earlier = store.names.compactMap { try? store.read($0)?.login }.first { $0.url == base }
        return ClientContext.Login(url: base, authority: try path.map(TokenFlags.read) ?? earlier?.authority)
    }

    /// Returns the URL without a final slash for a URL with https, a link to a build, or a host.
    static func baseURL(_ text: String) throws -> String {
        let invalid: CommandError = CommandError(
            usage: "\"\(text)\" must be a URL with https, such as https://builds.example.com:7980")
        guard let address = HTTPAddress(text.contains("://") ? text : "https://" + text) else { throw invalid }
        if address.scheme == "tcp" || !text.contains("://") && address.port == nil {
            return "https://\(address.host):7980"
        }
        guard address.scheme == "https" else { throw invalid }
        let url = address.url.prefix { $0 != "#" && $0 != "?" }
        return String(url.last == "/" ? url.dropLast() : url)
    }

    private static func report(_ issued: IssuedLogin) {
        var text = "Logged in as \(issued.person.name), with the role \(issued.role) in the scope \(issued.scope)."
        let others = Set(issued.person.grants.map(\.scope)).subtracting([issued.scope]).sorted()
        if !others.isEmpty { text += " --scope selects another one: \(others.joined(separator: ", "))." }
        if issued.renewal == nil {
            text +=
                " The provider allows no renewal, so log in again in \(GoDuration.format(.seconds(issued.seconds)))."
        }
        Terminal.printError(ScreenText.oneLine(text))
    }
}

/// The flags that select the OIDC token of a login.
struct TokenFlags: ParsableArguments {
    static let tokenVariable = "PEERBUILD_ID_TOKEN"
    static let kubernetesTokenPath = "/var/run/secrets/peerbuild/token"
    static let missing =
        "found no OIDC token; on GitHub Actions grant `id-token: write`, on GitLab CI declare \(tokenVariable) in "
        + "id_tokens, in a pod mount one at \(kubernetesTokenPath), or use --token-file or --allow-guest"
    private static let responseBytesMax = 64 << 10

    @Option(help: ArgumentHelp("Read the token from this file", valueName: "path"))
    var tokenFile: String?
    @Option(help: "Audience of the token that is requested from GitHub Actions")
    var audience = LoginSettings.defaultAudience
    @Flag(help: "Log in as a guest if the job has no token, as in a pull request from a fork")
    var allowGuest = false

    /// Whether the flags or the environment say that the client is a job.
    var isSelected: Bool {
        let variables = ProcessInfo.processInfo.environment.filter { !$0.value.isEmpty }
        return tokenFile != nil || allowGuest || access(Self.kubernetesTokenPath, F_OK) == 0
            || variables[Self.tokenVariable] ?? variables["ACTIONS_ID_TOKEN_REQUEST_URL"] != nil
    }

    /// Exchanges the token for the certificate of a public key, at the HTTP port `url`; `authority` is in PEM form.
    func certificate(
        for publicKey: [UInt8], at url: String, trusting authority: String?
    ) async throws -> (text: String, isGuest: Bool) {
        let base: String = try LoginCommand.baseURL(url)
        let client = HTTPClient()
        defer { client.shutdown() }
        let token = try await findToken(with: client)
        guard token != nil || allowGuest else { throw CommandError(Self.missing) }
        var request = HTTPRequest(url: base + AccessRules.loginPath + (token == nil ? "?guest=true" : ""))
        request.trust.authorities = Array((authority ?? "").utf8)
        request.set("Public-Key", Data(publicKey).base64EncodedString())
        if let token { request.set("Authorization", "Bearer " + TextFile.word(in: token)) }
        let certificate = try await Self.send(request, with: client, to: "log in at \(base)")
        guard certificate.hasPrefix("-----BEGIN CERTIFICATE-----") else {
            throw CommandError("\(base) sent no certificate; name the HTTP port of a node")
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
            throw CommandError("cannot \(action): \(error)\(remedy(for: error))")
        }
    }

    /// Returns advice to append to a failed request's error, or nothing.
    static func remedy(for error: HTTPError) -> String {
        if "\(error)".contains("certificate required") { return "; name the HTTP port, by default 7980" }
        return error.kind == .tls ? "; name the CA of that address, or of its load balancer, with --tlscacert" : ""
    }

    static func read(_ path: String) throws -> String {
        let text: String = try TextFile.read(path, hasFreeText: true)
        guard !text.isEmpty else { throw CommandError("\(path) is empty; check what has written it") }
        return text
    }
}

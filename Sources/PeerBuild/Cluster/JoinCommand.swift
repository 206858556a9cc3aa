internal import ArgumentParser
internal import Authorization
internal import Daemon
internal import Foundation
internal import GRPCTransport
internal import GoFormats
internal import HTTP
internal import Login
internal import Sodium
internal import TextFiles

/// `peerbuild join`.
struct JoinCommand: AsyncParsableCommand {
    static let configuration: CommandConfiguration = CommandConfiguration(
        commandName: "join", abstract: "Make this machine a node of a cluster, with a token",
        discussion: """
            Reads a token from `peerbuild token create`, and gets the cluster's keys and a certificate for this machine. \
            Stores them in the node's root directory, and starts the node with systemd.
            """)

    private static let responseBytesMax: Int = 1 << 20
    /// A signer that is restarting answers within these rounds.
    private static let roundsMax: Int = 4
    private static let retryDelay: Duration = .seconds(2)

    @Argument(help: "File with the token (default: standard input)") var file: String?
    @Option(help: ArgumentHelp("Join at this HTTP port, instead of those in the token", valueName: "url")) var url:
        String?
    @OptionGroup var machine: MachineFlags

    func run() async throws {
        let token: JoinToken = try readToken()
        let node: LocalNode = try await machine.node()
        try check(node.enrollment, against: token)
        let key: (privateKey: String, publicKey: [UInt8]) = try CertificateAuthority.makeClientKey()
        let headers: [String: String] = try token.headers(
            identity: try node.enrollment.identity(), publicKey: key.publicKey,
            labels: node.configuration.worker.labels.map { "\($0)=\($1)" })
        let response: JoinResponse = try await redeem(token, with: headers)
        try await node.enroll(response, authority: token.authority, key: key.privateKey)
    }

    private func readToken() throws -> JoinToken {
        guard file.flatMap({ JoinToken($0) }) == nil else {
            throw CommandError(
                usage:
                    "other accounts can read arguments; give the token as standard input or in a file, and revoke this one"
            )
        }
        let text: String
        if file == nil, isatty(STDIN_FILENO) == 1 {
            Terminal.writeProgress("Token: ")
            text = readLine() ?? ""
        } else {
            text = try InputFile(file ?? "-").text
        }
        guard let token = JoinToken(TextFile.word(in: text)) else {
            throw CommandError(
                usage:
                    "\(file ?? "standard input") has no complete join token; give it the one line that `peerbuild token create` prints"
            )
        }
        return token
    }

    /// Refuses a root directory whose data must not reach this cluster, before the token is used.
    private func check(_ enrollment: Enrollment, against token: JoinToken) throws {
        if enrollment.exists {
            let own: String = TextFile.word(in: try TextFile.read(enrollment.path(.authority), hasFreeText: true))
            let given: String = TextFile.word(in: token.authority)
            guard own.contains(given) || given.contains(own) else {
                throw CommandError(
                    "\(enrollment.root) belongs to another cluster; stop the node and empty that directory, or name another with --root"
                )
            }
        } else if !enrollment.hasKeyRing, let path = enrollment.storedSettings {
            throw CommandError(
                "this node has settings from `peerbuild config apply`, which could replace those of the cluster; save them with "
                    + "`peerbuild config show`, stop the node, and delete \(path)")
        }
    }

    private func redeem(_ token: JoinToken, with headers: [String: String]) async throws -> JoinResponse {
        // A proxy would hide this machine's address, which its certificate gets.
        let client: HTTPClient = HTTPClient(
            limits: HTTPLimits(connectTimeout: .seconds(5)), environment: HTTPEnvironment([:]))
        defer { client.shutdown() }
        var pending: [String] = try url.map { [try LoginCommand.baseURL($0)] } ?? token.urls
        var failures: [String: String] = [:]
        for round in 1...Self.roundsMax where !pending.isEmpty {
            if round > 1 { try await Task.sleep(for: Self.retryDelay) }
            for base in pending {
                var request: HTTPRequest = HTTPRequest(url: base + AccessRules.joinPath)
                guard request.url.hasPrefix("https://") else {
                    throw CommandError("the token is damaged; create another one")
                }
                request.followsRedirects = false
                request.trust.authorities = Array(token.authority.utf8)
                request.trust.excludesSystemAuthorities = true
                for (name, value) in headers { request.set(name, value) }
                do {
                    let response: HTTPResponse = try await client.send(request)
                    let body: [UInt8] = try await response.bytes(upTo: Self.responseBytesMax) ?? []
                    if response.status == 200 { return try JSONDecoder().decode(JoinResponse.self, from: Data(body)) }
                    let reason: String = Terminal.escaped(
                        String(String(decoding: body, as: UTF8.self).prefix { !$0.isNewline }))
                    guard response.status >= 429 else { throw CommandError("cannot join at \(base): \(reason)") }
                    failures[base] = reason
                } catch let error as HTTPError {
                    failures[base] = "\(error)"
                    guard error.kind == .tls else { continue }
                    failures[base] = "it is not a node of the token's cluster, so the token was not sent (\(error))"
                    pending.removeAll { $0 == base }
                }
            }
        }
        let reasons: [String] = failures.sorted { $0.key < $1.key }.map { "\n  \($0.key): \($0.value)" }
        throw CommandError(
            "cannot join; check that the token's signer runs and that this machine reaches its HTTP port, or create a new token:"
                + reasons.joined())
    }
}

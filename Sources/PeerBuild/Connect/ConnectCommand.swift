internal import ArgumentParser
internal import Authorization
internal import Client
internal import ControlAPI
internal import Foundation
internal import Interfaces
internal import Protos
internal import Tasks

/// `peerbuild connect`.
struct ConnectCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "connect", abstract: "Connect buildx, Compose and buildctl to a cluster, with failover",
        discussion: """
            Starts a proxy in the background and selects it as buildx's builder. A build then continues on another node \
            if its node is lost. Prints the variables that select the proxy, for `eval`.

            With $CI set, the proxy ends with the job. Otherwise it runs until `peerbuild connect --stop`.
            """)

    /// The interval at which the background process checks whether it is still needed.
    private static let checkInterval = Duration.milliseconds(500)
    private static let responseTimeout = Duration.seconds(10)

    @Argument(
        help: ArgumentHelp(
            "Nodes or a load balancer, such as tcp://builds.example.com:1234 (default: --addr)",
            valueName: "address"))
    var addresses: [String] = []

    @OptionGroup var connection: ConnectionFlags

    @Option(
        help: ArgumentHelp(
            "Get a certificate as `peerbuild login` does, at this HTTP port, and keep renewing it", valueName: "url"))
    var login: String?

    @OptionGroup var token: TokenFlags

    @Option(
        help: "Name of the builder (default: peerbuild-connect; with $CI set, a new one, or that of $BUILDX_BUILDER)")
    var name: String?

    @Option(
        help: ArgumentHelp(
            "Run in the foreground on this Unix socket or loopback port, as a sidecar does", valueName: "address"))
    var listen: String?

    @Flag(help: "Remove the builder, and end the proxy after its builds")
    var stop = false

    private var tls: TLSFlags { connection.tlsFlags }

    func validate() throws {
        guard name?.allSatisfy({ $0.isASCII && ($0.isLetter || $0.isNumber || "-_".contains($0)) }) != false, name != ""
        else { throw ValidationError("--name \(name ?? "") must consist of letters, digits, - and _") }
        guard login == nil || tls.certificate == nil else {
            throw ValidationError("--login gets its own certificate; remove --tlscert and --tlskey")
        }
    }

    func run() async throws {
        if let listen { return try await runInForeground(at: try APIAddress(listen)) }
        let job = CIJob()
        let builder = try ProxyBuilder(name: name ?? ProxyBuilder.defaultName(isInCI: job != nil))
        guard !stop else { return try await builder.stop() }
        guard BackgroundClient.isThisProcess else {
            return try builder.export(isSelected: try BackgroundClient.start() == "selected")
        }
        try await withProxy(in: builder.directory) { proxy in
            let (socket, inode) = try builder.listen()
            do {
                try await firstToEnd {
                    try await proxy.serve(on: socket)
                } or: {
                    BackgroundClient.detach(try await builder.select() ? "selected" : "started")
                    builder.redirectErrorsToLog()
                    // A proxy that was stopped or replaced finishes its builds.
                    while job?.hasEnded != true, builder.inode == inode || !proxy.isIdle {
                        try await Task.sleep(for: Self.checkInterval)
                    }
                }
            } catch {
                if builder.inode == inode { await Task { try? await builder.remove() }.value }
                throw error
            }
            if builder.inode == inode { try await builder.remove() }
        }
    }

    private func runInForeground(at address: APIAddress) async throws {
        guard address.isLocal else {
            throw CommandError(
                usage: "--listen \(address): all who reach the proxy have its identity; use a Unix socket or 127.0.0.1")
        }
        try await withProxy(in: FileManager.default.temporaryDirectory.path) { proxy in
            let socket: ListeningSocket
            do { socket = try ListeningSocket.open(address) } catch {
                throw CommandError("\(error)".replacing("--addr", with: "--listen"))
            }
            Terminal.printError("peerbuild: listening on \(socket.address)")
            try await proxy.serve(on: socket.descriptor)
        }
    }

    /// Checks that a node accepts the client, and runs `body` until it returns or a signal arrives.
    ///
    /// Certificates that are not in the user's files are kept in a private directory below `parent`.
    private func withProxy(
        in parent: String, _ body: @escaping @Sendable (FailoverProxy) async throws -> Void
    ) async throws {
        let nodes =
            try addresses.isEmpty
            ? connection.choice(environment: ProcessInfo.processInfo.environment).addresses
            : addresses.flatMap(APIAddress.list)
        let credentials = try ProxyCredentials(tls, login: login.map { ($0, token) }, below: parent)
        defer { credentials.remove() }
        let stopped = Promise<Void>()
        let interrupts = Interrupts { stopped.fulfil(()) }
        defer { interrupts.stop() }
        try await firstToEnd {
            try await stopped.value
        } or: {
            let renewal = try await credentials.logIn()
            try await Self.check(nodes, credentials.tls)
            let proxy = FailoverProxy(to: nodes, tls: credentials.tls) {
                Terminal.printError("\(Date.now.ISO8601Format()) \($0)")
            }
            try await firstToEnd({ try await body(proxy) }, or: { try await credentials.renew(after: renewal) })
        }
    }

    /// Throws the first address's error if no node accepts a call.
    private static func check(_ addresses: [APIAddress], _ tls: NodeConnection.TLS?) async throws {
        let failures = Promise<any Error>()
        let found = await addresses.firstResult(limit: addresses.count) { address -> Bool? in
            do {
                return try await NodeConnection.with(anyOf: [address], tls: tls) {
                    _ = try await $0.call("connect", timeout: responseTimeout) {
                        try await $0.control.listWorkers(.init(), options: $1)
                    }
                    return true
                }
            } catch {
                failures.fulfil(error)
                return nil
            }
        }
        if found == nil { throw try await failures.value }
    }
}

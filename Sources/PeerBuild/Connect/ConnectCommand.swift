internal import ArgumentParser
internal import Authorization
internal import Client
internal import Foundation
internal import Interfaces
internal import Sockets
internal import Tasks

/// `peerbuild connect`.
struct ConnectCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "connect", abstract: "Connect buildx, Compose and buildctl to a cluster, with failover",
        discussion: """
            Starts a proxy in the background and selects it as buildx's builder. A build then continues on another node \
            if its node is lost. Saves a context, and prints the variables that select the proxy, for `eval`.

            The proxy picks a random node and keeps it. Without addresses, it also uses the nodes that join later.
            With $CI set, the proxy ends with the job. Otherwise it runs until `peerbuild connect --stop`.
            """)

    /// The interval at which the background process checks whether it is still needed.
    private static let checkInterval = Duration.milliseconds(500)

    @Argument(
        help: ArgumentHelp(
            "Nodes or a load balancer, such as tcp://builds.example.com:1234 (default: those of the context)",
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

    @Option(
        name: .customLong("allow-uid"),
        help: ArgumentHelp(
            "Admit this user on the port of --listen, besides root and the proxy's own; repeatable", valueName: "uid"))
    var allowedUsers: [UInt32] = []

    @Flag(help: "Try the addresses in their order, instead of starting at a random one")
    var inOrder: Bool = false
    @Flag(help: "Remove the builder, and end the proxy after its builds")
    var stop = false

    /// The nodes and the certificate; a proxy's own socket, from an earlier command, does not count.
    func choice() throws -> ConnectionFlags.Choice {
        var (flags, environment) = (connection, ProcessInfo.processInfo.environment)
        if !addresses.isEmpty { flags.address = addresses.joined(separator: ",") }
        if environment["BUILDKIT_HOST"].map(ProxyBuilder.isProxy) == true { environment["BUILDKIT_HOST"] = nil }
        let choice = try flags.choice(environment: environment)
        // A login, or a certificate in variables, replaces that of the context.
        let hasOwnIdentity = login != nil || environment["PEERBUILD_TLSCERT_DATA"]?.isEmpty == false
        guard let context = choice.context, hasOwnIdentity || context.addresses.contains(where: ProxyBuilder.isProxy)
        else { return choice }
        if hasOwnIdentity { flags.address = flags.address ?? context.allAddresses.joined(separator: ",") }
        flags.contextName = nil
        return try flags.withoutCurrentContext.choice(environment: environment)
    }

    /// Makes later commands reach the same nodes; through the proxy, if only that has the certificate.
    private func saveContext(of builder: ProxyBuilder) async throws {
        let choice = try choice()
        guard choice.isExplicit else { return }
        if let context = choice.context, connection.tlsFlags.certificate == nil {
            let given = choice.addresses.map(\.description)
            if connection.contextName != nil, !choice.followsContext {
                try await ContextStore().update(context.name) {
                    $0.addresses = given
                    $0.learned = nil
                }
            }
            return Terminal.printError("The proxy uses the context \(context.name).")
        }
        let hasData = ProcessInfo.processInfo.environment.contains { name, value in
            name.hasPrefix("PEERBUILD_TLS") && name.hasSuffix("_DATA") && !value.isEmpty
        }
        let host = if case .tcp(let host, _) = choice.addresses[0] { host } else { "socket" }
        var context = ClientContext(host: host, addresses: choice.addresses.map(\.description), tls: choice.tls)
        if login != nil || hasData {
            context = ClientContext(host: builder.name, addresses: [builder.address])
            context.name = builder.name
        }
        await ContextStore().saveOrWarn(context)
    }

    func validate() throws {
        guard name?.allSatisfy({ $0.isASCII && ($0.isLetter || $0.isNumber || "-_".contains($0)) }) != false, name != ""
        else { throw ValidationError("--name \(name ?? "") must consist of letters, digits, - and _") }
        guard allowedUsers.isEmpty || (listen ?? "").hasPrefix("tcp://") else {
            throw ValidationError("--allow-uid applies only to --listen tcp://…; a Unix socket has its file mode")
        }
        guard login == nil || connection.tlsFlags.certificate == nil else {
            throw ValidationError("--login gets its own certificate; remove --tlscert and --tlskey")
        }
    }

    func run() async throws {
        if let listen { return try await runInForeground(at: try APIAddress(listen)) }
        let job = CIJob.current
        let builder = try ProxyBuilder(name: name ?? ProxyBuilder.defaultName(isInCI: job != nil))
        guard !stop else { return try await builder.stop() }
        guard BackgroundClient.isThisProcess else {
            try builder.export(isSelected: try BackgroundClient.start() == "selected")
            return try await saveContext(of: builder)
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
}

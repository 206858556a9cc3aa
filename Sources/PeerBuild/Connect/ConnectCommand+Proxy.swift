internal import Client
internal import ControlAPI
internal import Foundation
internal import Interfaces
internal import Protos
internal import Sockets
internal import Tasks

/// The life of the proxy: its login, its first contact with the nodes, and the renewal of its certificate.
extension ConnectCommand {
    /// The interval at which the proxy checks whether a person's certificate is due, also after the machine has slept.
    private static let renewalInterval = Duration.seconds(10)
    private static let responseTimeout = Duration.seconds(10)
    private static let learningInterval: Duration = .seconds(60)

    func runInForeground(at address: APIAddress) async throws {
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
            guard case .tcp = address else { return try await proxy.serve(on: socket.descriptor) }
            let gate: LoopbackGate = LoopbackGate(socketPaths: [], allowedUsers: Set(allowedUsers))
            try await proxy.serve(on: socket.descriptor) { connection in
                gate.refusal(of: connection).map {
                    "permission denied: \($0); start `peerbuild connect` with --allow-uid"
                }
            }
        }
    }

    /// Checks that a node accepts the client, and runs `body` until it returns or a signal arrives.
    ///
    /// Certificates that are not in the user's files are kept in a private directory below `parent`.
    func withProxy(
        in parent: String, _ body: @escaping @Sendable (FailoverProxy) async throws -> Void
    ) async throws {
        let choice = try choice()

        let credentials = try ProxyCredentials(choice.tlsFlags, login: login.map { ($0, token) }, below: parent)
        defer { credentials.remove() }
        let stopped = Promise<Void>()
        let interrupts = Interrupts { stopped.fulfil(()) }
        defer { interrupts.stop() }
        try await firstToEnd {
            try await stopped.value
        } or: {
            let renewal = try await credentials.logIn()
            try await choice.renew(environment: ProcessInfo.processInfo.environment)
            let current: ConnectionFlags.Choice = await choice.learning(
                isForced: true, environment: ProcessInfo.processInfo.environment)
            let nodes: [APIAddress] = order(of: current)
            try await choice.explaining { try await Self.check(nodes, credentials.tls) }
            let proxy = FailoverProxy(to: nodes, tls: credentials.tls) {
                Terminal.printError("\(Date.now.ISO8601Format()) \($0)")
            }
            try await firstToEnd {
                try await body(proxy)
            } or: {
                async let learning: Void = Self.keepLearning(current, for: proxy)
                if choice.context?.login != nil { try await Self.keepRenewing(choice) }
                try await credentials.renew(after: renewal)
                await learning
            }
        }
    }

    /// Returns the addresses with a random node first, so that the jobs of a team do not all load the same one.
    private func order(of choice: ConnectionFlags.Choice) -> [APIAddress] {
        guard choice.isExplicit, !inOrder else { return choice.addresses }
        let former: [String] = choice.followsContext ? choice.context?.learned?.former ?? [] : []
        return choice.addresses.filter { !former.contains($0.description) }.shuffled()
            + choice.addresses.filter { former.contains($0.description) }
    }

    /// Tells the proxy of the nodes that join its context's cluster, until the task is cancelled.
    private static func keepLearning(_ first: ConnectionFlags.Choice, for proxy: FailoverProxy) async {
        var choice: ConnectionFlags.Choice = first
        while choice.followsContext, (try? await Task.sleep(for: learningInterval)) != nil {
            choice = await choice.learning(isForced: true, environment: ProcessInfo.processInfo.environment)
            proxy.use(choice.addresses)
        }
    }

    /// Renews the certificate of a person's context, until the task is cancelled.
    private static func keepRenewing(_ choice: ConnectionFlags.Choice) async throws {
        var reported = ""
        while true {
            try await Task.sleep(for: renewalInterval)
            do { try await choice.renew(environment: ProcessInfo.processInfo.environment) } catch {
                try Task.checkCancellation()
                if exchange(&reported, with: "\(error)") != "\(error)" { Terminal.printError("peerbuild: \(error)") }
            }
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

internal import ArgumentParser
internal import Client
internal import Foundation
internal import GRPCCore
internal import Interfaces
internal import Rootless

/// The flags that select a node and configure TLS for the connection.
struct ConnectionFlags: ParsableArguments {
    @Option(
        name: [.customLong("addr"), .customShort("H")],
        help: ArgumentHelp(
            "Node to connect to: unix:///PATH or tcp://HOST:PORT; a comma-separated list is tried in order "
                + "(default: $PEERBUILD_HOST, $BUILDKIT_HOST or the local socket)",
            valueName: "address"))
    var address: String?

    @OptionGroup var tlsFlags: TLSFlags

    /// The addresses to try, and whether the user chose them.
    struct Choice: Hashable {
        let addresses: [APIAddress]
        let isExplicit: Bool
    }

    /// Returns the addresses from `--addr`, `PEERBUILD_HOST` or `BUILDKIT_HOST`, or else the user's and the system's
    /// sockets.
    func choice(environment: [String: String]) throws(APIAddressError) -> Choice {
        for text in [address, environment["PEERBUILD_HOST"], environment["BUILDKIT_HOST"]] {
            guard let text, !text.isEmpty else { continue }
            return Choice(addresses: try APIAddress.list(text), isExplicit: true)
        }
        let own = UserDirectories.current.map { [APIAddress.unix(path: $0.socket)] } ?? []
        return Choice(addresses: own + [.standard], isExplicit: false)
    }

    var tls: NodeConnection.TLS? { tlsFlags.tls }

    /// Runs `body` with a connection to the first node that answers.
    func withNode<Result: Sendable>(
        _ body: @Sendable (NodeConnection) async throws -> Result
    ) async throws -> Result {
        let choice = try choice(environment: ProcessInfo.processInfo.environment)
        return try await NodeConnection.with(anyOf: choice.addresses, tls: tls, body)
    }

    /// Makes one call for the command `name` at the first node that answers.
    func call<Response: Sendable>(
        _ name: String, timeout: Duration? = nil,
        _ body: @Sendable (NodeConnection, CallOptions) async throws -> Response
    ) async throws -> Response {
        try await withNode { try await $0.call(name, timeout: timeout, body) }
    }

    /// Like `withNode`, but falls back to an embedded node with the state of earlier builds if no default node is
    /// running.
    func withAnyNode<Result: Sendable>(
        _ body: @Sendable (NodeConnection) async throws -> Result
    ) async throws -> Result {
        do {
            return try await withNode(body)
        } catch let error as UnreachableError {
            guard try !choice(environment: ProcessInfo.processInfo.environment).isExplicit, EmbeddedNode.hasState,
                !error.isDenied
            else { throw error }
        }
        let embedded = try await EmbeddedNode.start()
        do {
            let result = try await NodeConnection.with(anyOf: [embedded.address], body)
            await embedded.stop()
            return result
        } catch {
            await embedded.stop()
            throw error
        }
    }
}

/// The flags for mutual TLS.
struct TLSFlags: ParsableArguments {
    @Option(name: .customLong("tlscacert"), help: "Trust only node certificates signed by this CA")
    var authority: String?

    @Option(name: .customLong("tlscert"), help: "Path to the TLS client certificate")
    var certificate: String?

    @Option(name: .customLong("tlskey"), help: "Path to the TLS client key")
    var key: String?

    @Option(name: .customLong("tlsservername"), help: "Name in the node's certificate (default: the host in --addr)")
    var serverName: String?

    var tls: NodeConnection.TLS? {
        guard authority != nil || certificate != nil || key != nil else { return nil }
        return NodeConnection.TLS(
            authority: authority, certificate: certificate, key: key, serverName: serverName)
    }

    mutating func validate() throws {
        if (certificate == nil) != (key == nil) {
            throw ValidationError("--tlscert and --tlskey must be used together")
        }
    }
}

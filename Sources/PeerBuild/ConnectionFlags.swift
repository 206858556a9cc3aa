internal import ArgumentParser
internal import Client
internal import Foundation
internal import GRPCCore
internal import Interfaces
internal import Rootless

/// The flags that select a node and configure TLS for the connection.
///
/// Flags override variables, which override the context.
struct ConnectionFlags: ParsableArguments {
    static let contextVariable = "PEERBUILD_CONTEXT"
    static var addressNames: NameSpecification { [.customLong("addr"), .customShort("H")] }
    static var addressHelp: ArgumentHelp {
        ArgumentHelp(
            "Node to connect to: unix:///PATH or tcp://HOST:PORT; a comma-separated list is tried in order "
                + "(default: $PEERBUILD_HOST, $BUILDKIT_HOST, the context's or the local socket)",
            valueName: "address")
    }

    @Option(name: addressNames, help: addressHelp) var address: String?

    @Option(
        name: .customLong("context"),
        help: ArgumentHelp("Saved cluster to use (default: $\(contextVariable) or the current one)", valueName: "name"))
    var contextName: String?

    @OptionGroup var tlsFlags: TLSFlags

    /// The addresses to try, and how to connect.
    struct Choice {
        var addresses: [APIAddress]
        /// Whether they are those of the context, with the ones that it has learned.
        var followsContext: Bool = false
        /// Whether the user chose the addresses, so that no embedded node may stand in.
        let isExplicit: Bool
        var tlsFlags: TLSFlags
        /// The context that gave the addresses or the certificate.
        var context: ClientContext?

        var tls: NodeConnection.TLS? { tlsFlags.tls }

        /// Runs `body`, and names the context if its nodes are unreachable.
        func explaining<Result>(_ body: () async throws -> Result) async throws -> Result {
            do { return try await body() } catch var error as UnreachableError {
                guard let context else { throw error }
                error.remedy =
                    "check the cluster of the context \(context.name), or select the local node with "
                    + "`peerbuild context use default`"
                throw error
            }
        }

        /// Runs `body` with a connection to the first node that answers.
        func withNode<Result: Sendable>(
            _ body: @Sendable (NodeConnection) async throws -> Result
        ) async throws -> Result {
            try await explaining { try await NodeConnection.with(anyOf: addresses, tls: tls, body) }
        }

        /// Returns the choice with the nodes that the cluster has now, and saves those in the context.
        ///
        /// Without `isForced`, the cluster is asked only if that is due.
        func learning(isForced: Bool, environment: [String: String]) async -> Choice {
            let store: ContextStore = ContextStore(environment: environment)
            guard followsContext, var context, context.addresses.contains(where: { $0.hasPrefix("tcp://") }) else {
                return self
            }
            let before: LearnedAddresses = context.learned ?? LearnedAddresses()
            guard isForced || (before.isDue && store.isWritable(context.name)) else { return self }
            let learned: LearnedAddresses = await before.refreshed(besides: context.addresses, tls: tls)
            guard learned != before else { return self }
            try? await store.update(context.name) { [own = context.addresses] in
                if $0.addresses == own { $0.learned = learned }
            }
            context.learned = learned
            var result: Choice = self
            result.context = context
            result.addresses = context.allAddresses.compactMap { try? APIAddress($0) }
            return result
        }

        /// Renews the context's certificate if it is in use and that is due.
        func renew(environment: [String: String]) async throws {
            guard let context, context.certificate == tlsFlags.certificate else { return }
            let store = ContextStore(environment: environment)
            try await SignInClient.renewIfDue((try? store.read(context.name)) ?? context, in: store)
        }
    }

    /// Whether the address variables apply although `contextName` is set.
    private var keepsVariables = false
    /// Whether the command is about one node, so that the addresses which a context has learned do not count.
    private var isAboutOneNode: Bool = false

    /// These flags for a command that uses only a context that `--context` names.
    var withoutCurrentContext: ConnectionFlags {
        guard contextName == nil else { return self }
        var flags = local
        flags.keepsVariables = true
        return flags
    }

    /// These flags for a command that is about this machine, which only `--addr` and `--context` direct elsewhere.
    ///
    /// After `eval "$(peerbuild connect)"`, the variables lead to some node of a cluster.
    var local: ConnectionFlags {
        var flags = self
        flags.contextName = contextName ?? ClientContext.defaultName
        flags.isAboutOneNode = true
        return flags
    }

    /// Checks that `local` leads to the node that the user means, for a command that stops it.
    ///
    /// - Throws: `CommandError` if a variable names another node, or if the first of several addresses would be used.
    func requireOneNode(environment: [String: String]) throws {
        let target: Choice = try local.choice(environment: environment)
        if target.isExplicit, target.addresses.count > 1 {
            throw CommandError(
                usage: "\(target.addresses.map(\.description).joined(separator: " and ")) may be different nodes; "
                    + "name the one to stop with --addr")
        }
        guard !target.isExplicit, contextName == nil else { return }
        let harmless: [String] = ["", ClientContext.defaultName, target.addresses[0].description]
        for variable in [Self.contextVariable, "PEERBUILD_HOST", "BUILDKIT_HOST"] {
            guard let value = environment[variable], !harmless.contains(value) else { continue }
            throw CommandError(
                usage: "$\(variable) is \(value), which may lead to any node; name the one to stop with --addr, "
                    + "or use --context \(ClientContext.defaultName) for the node of this machine")
        }
    }

    /// Returns the addresses of the flags, the variables or the context, or else the user's and the system's sockets.
    func choice(environment: [String: String]) throws -> Choice {
        let variables = environment.filter { !$0.value.isEmpty }
        let store = ContextStore(environment: environment)
        let named = try (contextName ?? variables[Self.contextVariable]).map { try store.read($0) }
        let overrides = contextName != nil && !keepsVariables
        let given = [
            address, overrides ? nil : variables["PEERBUILD_HOST"],
            overrides || (named ?? nil) != nil ? nil : variables["BUILDKIT_HOST"],
        ].compactMap(\.self).first { !$0.isEmpty }
        var addresses = try given.map(APIAddress.list)
        var context = named ?? nil
        if named == nil {
            // Another address may be that of another cluster, which has no TLS or must not get this certificate.
            context = addresses == nil ? try store.read(store.current) : try? store.read(store.current)
            if addresses?.allSatisfy({ context?.allAddresses.contains($0.description) == true }) == false {
                context = nil
            }
        }
        let followsContext: Bool = addresses == nil && context != nil && !isAboutOneNode
        addresses =
            try addresses
            ?? context.map {
                try APIAddress.list((followsContext ? $0.allAddresses : $0.addresses).joined(separator: ","))
            }
        let own = UserDirectories.current.map { [APIAddress.unix(path: $0.socket)] } ?? []
        return Choice(
            addresses: addresses ?? own + [.standard], followsContext: followsContext, isExplicit: addresses != nil,
            tlsFlags: try tlsFlags.completed(by: variables, context), context: context)
    }

    /// Like `choice`, for a command that connects now.
    func resolve(
        environment: [String: String] = ProcessInfo.processInfo.environment, learnsNow: Bool = false
    ) async throws -> Choice {
        let choice = try choice(environment: environment)
        try await choice.renew(environment: environment)
        return await choice.learning(isForced: learnsNow, environment: environment)
    }

    /// Runs `body` with a connection to the first node that answers.
    func withNode<Result: Sendable>(
        _ body: @Sendable (NodeConnection) async throws -> Result
    ) async throws -> Result {
        try await resolve().withNode(body)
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
///
/// Their variables have `CLIENT` in their names, because a node's pod has the others, with the server's certificate.
struct TLSFlags: ParsableArguments {
    static let authorityVariable = "PEERBUILD_CLIENT_TLSCACERT"

    @Option(
        name: .customLong("tlscacert"),
        help: "Trust only node certificates signed by this CA (default: $\(authorityVariable))")
    var authority: String?

    @Option(
        name: .customLong("tlscert"), help: "Path to the TLS client certificate (default: $PEERBUILD_CLIENT_TLSCERT)")
    var certificate: String?

    @Option(name: .customLong("tlskey"), help: "Path to the TLS client key (default: $PEERBUILD_CLIENT_TLSKEY)")
    var key: String?

    @Option(
        name: .customLong("tlsservername"),
        help: "Name in the node's certificate (default: $PEERBUILD_CLIENT_TLSSERVERNAME or the host in --addr)")
    var serverName: String?

    /// Returns the flags with the values of the variables, and then of the context, for those that are missing.
    fileprivate func completed(by variables: [String: String], _ context: ClientContext?) throws -> TLSFlags {
        var flags = self
        flags.authority = authority ?? variables[Self.authorityVariable] ?? context?.authority
        flags.serverName = serverName ?? variables["PEERBUILD_CLIENT_TLSSERVERNAME"] ?? context?.serverName
        let pairs = [
            (certificate, key), (variables["PEERBUILD_CLIENT_TLSCERT"], variables["PEERBUILD_CLIENT_TLSKEY"]),
            (context?.certificate, context?.key),
        ]
        (flags.certificate, flags.key) = pairs.first { $0 != nil || $1 != nil } ?? (nil, nil)
        guard (flags.certificate == nil) == (flags.key == nil) else {
            throw CommandError(usage: "$PEERBUILD_CLIENT_TLSCERT and $PEERBUILD_CLIENT_TLSKEY must be set together")
        }
        return flags
    }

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

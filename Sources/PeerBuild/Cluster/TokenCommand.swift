internal import ArgumentParser
internal import Client
internal import GoFormats
internal import Interfaces
internal import Login
internal import Protos
internal import SwiftProtobuf

/// `peerbuild token`.
struct TokenCommand: AsyncParsableCommand {
    static let configuration: CommandConfiguration = CommandConfiguration(
        commandName: "token", abstract: "Create and revoke the tokens with which machines join",
        subcommands: [Create.self, List.self, Revoke.self])

    /// A write may wait until gossip has declared a node dead.
    private static let timeout: Duration = .seconds(60)

    struct Create: AsyncParsableCommand {
        static let configuration: CommandConfiguration = CommandConfiguration(
            commandName: "create", abstract: "Print a token for `peerbuild join`",
            discussion:
                "Whoever has the token can add a machine, and so gets the cluster key. By default it works once.")

        @OptionGroup var node: ConnectionFlags
        @Option(help: ArgumentHelp("Time after which the token expires", valueName: "duration")) var ttl: String = "24h"
        @Option(
            name: .customLong("host"),
            help: ArgumentHelp(
                "Add this name to the machine's certificate, besides the address from which it joins; repeatable",
                valueName: "name"))
        var hosts: [String] = []
        @Flag(help: "Admit any number of machines, as for an autoscaling group") var reusable: Bool = false
        @Flag(help: "Give the machine the CA's key, so that it admits others and renews certificates") var signer:
            Bool = false
        @Option(
            name: .customLong("url"),
            help: ArgumentHelp(
                "URL of the HTTP port at which machines join; repeatable (default: those of the signers)",
                valueName: "url"))
        var urls: [String] = []

        func run() async throws {
            let request: Peerbuild_V1_CreateJoinTokenRequest = try .with {
                $0.ttlSeconds = Int64(try CertificateFiles.seconds(ttl))
                $0.hosts = hosts.flatMap { $0.split(separator: ",").map(String.init) }
                $0.reusable = reusable
                $0.signer = signer
                $0.urls = try urls.map(LoginCommand.baseURL)
            }
            let response: Peerbuild_V1_CreateJoinTokenResponse = try await node.call(
                "token create", timeout: TokenCommand.timeout
            ) {
                try await $0.administration.createJoinToken(request, options: $1)
            }
            Terminal.printResult(response.text)
            let expiry: String = Timestamp(seconds: response.token.expires).rfc3339
            Terminal.printError(
                "Created the \(response.token.kind) token \(response.token.id), which expires at \(expiry). Keep it secret, "
                    + "and give it to `peerbuild join` on the new machine as standard input.")
        }
    }

    struct List: AsyncParsableCommand {
        static let configuration: CommandConfiguration = CommandConfiguration(
            commandName: "ls", abstract: "List the tokens, without their secrets", aliases: ["list"])

        @OptionGroup var node: ConnectionFlags
        @Option(help: "Format the output") var format: OutputFormat = .table

        func run() async throws {
            let tokens: [Peerbuild_V1_JoinToken] = try await node.call("token ls", timeout: TokenCommand.timeout) {
                try await $0.administration.listJoinTokens(.init(), options: $1).tokens
            }
            func expiry(_ token: Peerbuild_V1_JoinToken) -> String { Timestamp(seconds: token.expires).rfc3339 }
            switch format {
            case .json:
                let objects: [JSONValue] = tokens.map {
                    JSONValue([
                        "id": $0.id, "kind": $0.kind, "state": $0.state, "expires": expiry($0), "hosts": $0.hosts,
                        "creator": $0.creator,
                    ])
                }
                Terminal.printResult(try objects.jsonLine())
            case .table:
                let rows: [[String]] = tokens.map {
                    [$0.id, $0.kind, $0.state, expiry($0), $0.creator, $0.hosts.joined(separator: ",")]
                }
                Terminal.printResult(
                    TextTable.format(
                        ["ID", "KIND", "STATE", "EXPIRES", "CREATOR", "HOSTS"], rows,
                        overflowing: [.below("HOSTS"), .below("CREATOR")]))
            }
        }
    }

    struct Revoke: AsyncParsableCommand {
        static let configuration: CommandConfiguration = CommandConfiguration(
            commandName: "revoke", abstract: "Revoke a token; machines that have joined with it stay")

        @Argument(help: "ID of the token") var id: String
        @OptionGroup var node: ConnectionFlags

        func run() async throws {
            // The message must not repeat the argument, which may be the token itself.
            guard JoinToken.isID(id) else {
                throw CommandError(usage: "name the token by its ID of 12 digits, which `peerbuild token ls` shows")
            }
            _ = try await node.call("token revoke", timeout: TokenCommand.timeout) { [id] in
                try await $0.administration.revokeJoinToken(.with { $0.id = id.lowercased() }, options: $1)
            }
            Terminal.printError("Revoked the token \(id).")
        }
    }
}

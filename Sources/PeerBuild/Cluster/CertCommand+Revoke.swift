internal import ArgumentParser
internal import Authorization
internal import Client
internal import Protos
internal import SwiftProtobuf

extension CertCommand {
    struct Revoke: AsyncParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "revoke", abstract: "Revoke a client identity on all nodes",
            discussion: """
                All certificates and logins with the name are refused, also future ones. Running builds stop. Prints \
                the revoked names.
                """)

        /// Longer than the node waits for its members and for the bucket.
        private static let timeout: Duration = .seconds(60)
        private static let nameHint: String =
            "a pull request has a name like github:acme/shop#pr-7, which `peerbuild whoami` and the audit log show"

        @Argument(help: "Name of the identity, as in the audit log; a trailing * is a wildcard")
        var name: String?
        @Flag(help: "Restore the identity") var undo = false
        @Flag(help: "Only list the revoked identities") var list = false
        @OptionGroup var node: ConnectionFlags

        func run() async throws {
            guard list ? name == nil && !undo : name?.isEmpty == false else {
                throw CommandError(usage: "give either the name of an identity or --list")
            }
            // Only logins give names with this character.
            if let name, !undo, name.contains("#"), RevokedIdentity.isMistakenLogin(name) {
                throw CommandError(usage: "\"\(name)\" is no name that a login gives; \(Self.nameHint)")
            }
            let request = Peerbuild_V1_RevokeIdentityRequest.with {
                $0.name = name ?? ""
                $0.undo = undo
            }
            let response = try await node.call("cert revoke", timeout: Self.timeout) {
                try await $0.cluster.revokeIdentity(request, options: $1)
            }
            for name in response.revoked { Terminal.printResult(Terminal.escaped(name)) }
            if let name, !undo, RevokedIdentity.isMistakenLogin(name) {
                Terminal.printError(
                    "warning: \"\(name)\" does not look like the name of a login, so it may revoke nobody; "
                        + Self.nameHint)
            }
            guard response.unconfirmedNodes.isEmpty else {
                throw CommandError(
                    "these nodes did not confirm the change: \(response.unconfirmedNodes.joined(separator: ", ")); "
                        + "they get it when they are reachable, and their logs say if they cannot store it")
            }
        }
    }
}

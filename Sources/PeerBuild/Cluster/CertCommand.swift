internal import ArgumentParser
internal import Authorization
internal import Client
internal import ClusterModel
internal import Foundation
internal import GRPCTransport
internal import GoFormats
internal import Protos
internal import SwiftProtobuf

/// `peerbuild cert`.
struct CertCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "cert", abstract: "Create and revoke TLS certificates",
        subcommands: [Initialize.self, Issue.self, Revoke.self])

    /// The default lifetimes of certificates.
    static let (nodeTTL, clientTTL) = ("8760h", "720h")

    struct Initialize: ParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "init", abstract: "Create a certificate authority (CA) and the nodes' certificate",
            discussion: "An existing CA is kept, so the command with a new --out renews the nodes' certificate.")

        @Argument(help: ArgumentHelp("DNS names and IP addresses that clients connect to", valueName: "host"))
        var hosts: [String]
        @OptionGroup var authority: AuthorityFlags
        @Option(help: ArgumentHelp("Lifetime of the nodes' certificate", valueName: "duration"))
        var ttl = CertCommand.nodeTTL
        @Option(help: ArgumentHelp("Directory for the nodes' files (default: node in --ca-dir)", valueName: "dir"))
        var out: String?

        func run() throws {
            let seconds = try CertCommand.seconds(ttl)
            let directory = out ?? authority.nodeDirectory
            let exists = access(authority.certificatePath, F_OK) == 0 || access(authority.keyPath, F_OK) == 0
            let issuer = try exists ? authority.load() : CertificateAuthority()
            let (own, node) = (try issuer.export(), try issuer.issueServer(hosts: hosts, seconds: seconds))
            if !exists {
                try CertCommand.write(
                    [("ca-key.pem", own.key), ("ca.pem", own.certificate)], to: authority.directory)
            }
            try CertCommand.write(node, signedBy: own.certificate, to: directory)
            Terminal.printError(
                "\(exists ? "Kept" : "Created") the CA in \(authority.directory). Keep ca-key.pem secret. "
                    + "Copy \(directory) to each node, and start the node with these flags:")
            let files = [("tlscacert", "ca"), ("tlscert", "cert"), ("tlskey", "key")].map { flag, name in
                "--\(flag) " + CertCommand.quoted(CertCommand.path(of: name, in: directory))
            }
            Terminal.printResult(files.joined(separator: " "))
        }
    }

    struct Issue: ParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "issue", abstract: "Issue a client certificate with a role",
            discussion: "Prints the `docker buildx create` command that uses the certificate.")

        @Option(help: "Name of the client, for errors and the audit log")
        var name: String
        @Option(help: "Role of the client: metrics, read, build or admin")
        var role: String
        @Option(help: "Cache scope of the client, such as shop/main (default: the root scope)")
        var scope: String?
        @Option(help: ArgumentHelp("Lifetime of the certificate", valueName: "duration"))
        var ttl = CertCommand.clientTTL
        @Option(help: ArgumentHelp("Directory for ca.pem, cert.pem and key.pem", valueName: "dir"))
        var out: String
        @OptionGroup var authority: AuthorityFlags
        @Option(
            help: ArgumentHelp(
                "Address in the printed command (default: port 1234 of the nodes' first host)",
                valueName: "address"))
        var addr: String?

        func run() throws {
            guard let granted = Role(rawValue: role), granted != .noAccess else {
                throw CommandError(usage: "--role: \"\(role)\" must be metrics, read, build or admin")
            }
            guard (1...64).contains(name.count), name.allSatisfy(CertCommand.isPlain) else {
                throw CommandError(usage: "--name: \"\(name)\" must be 1 to 64 letters, digits or any of -_.@/:")
            }
            // An empty value, as from an unset shell variable, must not grant the root scope.
            guard scope != "", let widest = CacheScope(scope ?? "") else {
                throw CommandError(usage: "--scope: \"\(scope ?? "")\" must be \(CacheScope.syntax)")
            }
            let seconds = try CertCommand.seconds(ttl)
            let issuer = try authority.load()
            let client = try issuer.issueClient(name: name, role: granted, scope: widest, seconds: seconds)
            try CertCommand.write(client, signedBy: try issuer.export().certificate, to: out)
            if CertificateAuthority.hasExternal(in: authority.certificatePath) {
                Terminal.printError(
                    "note: an external CA cannot grant a role; unless the nodes' roles.default allows it, "
                        + "add \"CN=\(name)\" to roles.\(granted.rawValue)")
            }
            if granted == .admin, !widest.isRoot {
                Terminal.printError(
                    "warning: an administrator manages the whole cluster; --scope only limits where it builds. "
                        + "For a team, use --role build.")
            }
            // buildx cannot use a client that only reads metrics.
            guard granted >= .read else { return }
            // `cert init` writes the first file, and `init` the second.
            let hosts = ["/cert.pem", "/tls/cert.pem"].flatMap {
                CertificateAuthority.names(in: authority.nodeDirectory + $0).hosts
            }
            let host = CertCommand.addressable(hosts).first
            if addr == nil, host == nil {
                Terminal.printError(
                    "warning: found no host in \(authority.nodeDirectory)/cert.pem; replace HOST below, or use --addr")
            }
            let address = addr ?? "tcp://\(host ?? "HOST"):1234"
            Terminal.printResult(CertCommand.buildxCommand(directory: out, address: address))
        }
    }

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

    /// Returns the command that creates and selects a buildx builder with the client files in a directory.
    ///
    /// Each identity has its own builder. With `--node`, buildx updates one that exists instead of failing.
    static func buildxCommand(directory: String, address: String) -> String {
        let client = CertificateAuthority.names(in: path(of: "cert", in: directory)).common ?? "client"
        let allowed = client.lowercased().map {
            $0.isASCII && ($0.isLetter || $0.isNumber || "_.".contains($0)) ? $0 : "-"
        }
        // The name becomes that of a file.
        let name = "peerbuild-" + String(allowed.suffix(200))
        let options = [("cacert", "ca"), ("cert", "cert"), ("key", "key")].map { option, file in
            let field = option + "=" + path(of: file, in: directory)
            // buildx reads the options as a line of CSV.
            return field.contains(where: ",\"".contains) ? "\"" + field.replacing("\"", with: "\"\"") + "\"" : field
        }
        return "docker buildx create --use --name \(name) --node \(name) --driver remote --driver-opt "
            + quoted(options.joined(separator: ",")) + " " + quoted(address)
    }

    /// Returns the hosts that are no wildcards, in the form that can precede a port.
    static func addressable(_ hosts: [String]) -> [String] {
        hosts.filter { !$0.hasPrefix("*") }.map { $0.contains(":") ? "[\($0)]" : $0 }
    }

    struct AuthorityFlags: ParsableArguments {
        @Option(name: .customLong("ca-dir"), help: ArgumentHelp("Directory of the CA", valueName: "dir"))
        var directory = "peerbuild-ca"

        var certificatePath: String { directory + "/ca.pem" }
        var keyPath: String { directory + "/ca-key.pem" }
        var nodeDirectory: String { directory + "/node" }

        func load() throws -> CertificateAuthority {
            do throws(TLSError) {
                return try CertificateAuthority(keyPath: keyPath, bundlePath: certificatePath)
            } catch {
                throw CommandError(
                    "--ca-dir: \(error.reason); name a directory with a CA's ca.pem and ca-key.pem, "
                        + "such as the one that `peerbuild init` or `peerbuild cert init` created")
            }
        }
    }

    static func seconds(_ ttl: String) throws -> Int {
        guard let duration = GoDuration.parse(ttl), duration >= .seconds(1) else {
            throw CommandError(usage: "--ttl: \"\(ttl)\" must be a duration of at least 1s, such as 90m or 720h")
        }
        return Int(duration.components.seconds)
    }

    static func write(_ issued: CertificateAuthority.Issued, signedBy ca: String, to directory: String) throws {
        try write([("key.pem", issued.key), ("cert.pem", issued.certificate), ("ca.pem", ca)], to: directory)
    }

    /// Creates all files or none, and never replaces one; only the owner can read keys and new directories.
    static func write(_ files: [(name: String, text: String)], to directory: String) throws {
        var created: [String] = []
        do {
            try FileManager.default.createDirectory(
                atPath: directory, withIntermediateDirectories: true, attributes: [.posixPermissions: 0o700])
            for (name, text) in files {
                let path = directory + "/" + name
                let mode: mode_t = name == "key" || name.hasSuffix("key.pem") ? 0o600 : 0o644
                let descriptor = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, mode)
                guard descriptor >= 0 else {
                    let reason = String(cString: strerror(errno))
                    throw CommandError("cannot create \(path): \(reason); choose a new, writable directory")
                }
                created.append(path)
                let file = FileHandle(fileDescriptor: descriptor, closeOnDealloc: true)
                try file.write(contentsOf: Data(text.utf8))
                try file.synchronize()
            }
        } catch {
            for path in created { unlink(path) }
            throw error as? CommandError
                ?? CommandError("cannot create or write to \(directory); choose a new, writable directory")
        }
    }

    /// Returns an absolute path, which buildx requires.
    private static func path(of name: String, in directory: String) -> String {
        URL(filePath: "\(directory)/\(name).pem").absoluteURL.path
    }

    private static func isPlain(_ character: Character) -> Bool {
        character.isASCII && (character.isLetter || character.isNumber || "-_.@/:".contains(character))
    }

    /// Quotes a word for a POSIX shell, if necessary.
    static func quoted(_ text: String) -> String {
        text.allSatisfy { isPlain($0) || "=,".contains($0) }
            ? text : "'" + text.replacingOccurrences(of: "'", with: #"'\''"#) + "'"
    }
}

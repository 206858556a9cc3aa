internal import ArgumentParser
internal import Authorization
internal import ClusterModel
internal import Foundation
internal import GRPCTransport

/// `peerbuild cert`.
struct CertCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "cert", abstract: "Create and revoke TLS certificates",
        subcommands: [Initialize.self, Issue.self, Revoke.self])

    struct Initialize: ParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "init", abstract: "Create a certificate authority (CA) and the nodes' certificate",
            discussion: "An existing CA is kept, so the command with a new --out renews the nodes' certificate.")

        @Argument(help: ArgumentHelp("DNS names and IP addresses that clients connect to", valueName: "host"))
        var hosts: [String]
        @OptionGroup var authority: AuthorityFlags
        @Option(help: ArgumentHelp("Lifetime of the nodes' certificate", valueName: "duration"))
        var ttl = CertificateFiles.nodeTTL
        @Option(help: ArgumentHelp("Directory for the nodes' files (default: node in --ca-dir)", valueName: "dir"))
        var out: String?

        func run() throws {
            let seconds = try CertificateFiles.seconds(ttl)
            let directory = out ?? authority.nodeDirectory
            let exists = access(authority.certificatePath, F_OK) == 0 || access(authority.keyPath, F_OK) == 0
            let issuer = try exists ? authority.load() : CertificateAuthority()
            let (own, node) = (try issuer.export(), try issuer.issueServer(hosts: hosts, seconds: seconds))
            if !exists {
                try CertificateFiles.write(
                    [("ca-key.pem", own.key), ("ca.pem", own.certificate)], to: authority.directory)
            }
            try CertificateFiles.write(node, signedBy: own.certificate, to: directory)
            Terminal.printError(
                "\(exists ? "Kept" : "Created") the CA in \(authority.directory). Keep ca-key.pem secret. "
                    + "Copy \(directory) to each node, and start the node with these flags:")
            let files = [("tlscacert", "ca"), ("tlscert", "cert"), ("tlskey", "key")].map { flag, name in
                "--\(flag) " + CertificateFiles.path(of: name, in: directory).shellQuoted
            }
            Terminal.printResult(files.joined(separator: " "))
        }
    }

    struct Issue: ParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "issue", abstract: "Issue a client certificate with a role",
            discussion: "Prints the commands that connect buildx; `docker buildx create` goes to standard output.")

        @Option(help: "Name of the client, for errors and the audit log")
        var name: String
        @Option(help: "Role of the client: metrics, read, build or admin")
        var role: String
        @Option(help: "Cache scope of the client, such as shop/main (default: the root scope)")
        var scope: String?
        @Option(help: ArgumentHelp("Lifetime of the certificate", valueName: "duration"))
        var ttl = CertificateFiles.clientTTL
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
            guard (1...64).contains(name.count),
                name.allSatisfy({ $0.isASCII && ($0.isLetter || $0.isNumber || "-_.@/:".contains($0)) })
            else {
                throw CommandError(usage: "--name: \"\(name)\" must be 1 to 64 letters, digits or any of -_.@/:")
            }
            // An empty value, as from an unset shell variable, must not grant the root scope.
            guard scope != "", let widest = CacheScope(scope ?? "") else {
                throw CommandError(usage: "--scope: \"\(scope ?? "")\" must be \(CacheScope.syntax)")
            }
            let seconds = try CertificateFiles.seconds(ttl)
            let issuer = try authority.load()
            let client = try issuer.issueClient(name: name, role: granted, scope: widest, seconds: seconds)
            try CertificateFiles.write(client, signedBy: try issuer.export().certificate, to: out)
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
            let host = CertificateFiles.addressable(hosts).first
            if addr == nil, host == nil {
                Terminal.printError(
                    "warning: found no host in \(authority.nodeDirectory)/cert.pem; replace HOST below, or use --addr")
            }
            let address = addr ?? "tcp://\(host ?? "HOST"):1234"
            Terminal.printError(
                "Connect buildx with\n  \(CertificateFiles.connectCommand(directory: out, address: address))\nor, without failover:"
            )
            Terminal.printResult(CertificateFiles.buildxCommand(directory: out, address: address))
        }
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
}

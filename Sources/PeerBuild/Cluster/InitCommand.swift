internal import ArgumentParser
internal import Authorization
internal import ClusterModel
internal import Foundation
internal import GRPCTransport
internal import Sodium

/// `peerbuild init`: what `keygen`, `cert init` and `cert issue` create, and a configuration file that uses it.
struct InitCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "init", abstract: "Create the key, certificates and configuration of a new cluster",
        discussion: """
            Writes a certificate authority (CA), the directory node with the files for /etc/peerbuild on every \
            machine, and the directory client with an administrator's certificate. Saves a context \
            with it, and prints the `docker buildx create` command that uses it.
            """)

    @Argument(help: ArgumentHelp("DNS names or IP addresses of the machines", valueName: "host"))
    var hosts: [String]
    @Option(help: ArgumentHelp("Directory to create", valueName: "dir"))
    var out = "peerbuild-cluster"

    func run() async throws {
        var seen: Set<String> = []
        let seeds = CertificateFiles.addressable(hosts).filter { seen.insert($0).inserted }
        guard let first = seeds.first else {
            throw CommandError(usage: "all hosts are wildcards; name at least one machine, which the others join")
        }
        guard access(out, F_OK) != 0 else {
            throw CommandError("\(out) exists, and may have the keys of a cluster; choose a new directory with --out")
        }
        let key: String = try ClusterKey.generate().base64
        let issuer = try CertificateAuthority()
        let authority = try issuer.export()
        let node = try issuer.issueServer(hosts: hosts, seconds: CertificateFiles.seconds(CertificateFiles.nodeTTL))
        let client = try issuer.issueClient(
            name: "admin", role: .admin, scope: .root, seconds: CertificateFiles.seconds(CertificateFiles.clientTTL))

        try CertificateFiles.write([("ca-key.pem", authority.key), ("ca.pem", authority.certificate)], to: out)
        try CertificateFiles.write(
            [("key", key + "\n"), ("peerbuild.toml", Self.settings(seeds: seeds))], to: out + "/node")
        try CertificateFiles.write(node, signedBy: authority.certificate, to: out + "/node/tls")
        try CertificateFiles.write(client, signedBy: authority.certificate, to: out + "/client")
        await ContextStore().saveOrWarn(
            ClientContext(host: first, addresses: seeds.map { "tcp://\($0):1234" }),
            files: [("ca.pem", authority.certificate), ("key.pem", client.key), ("cert.pem", client.certificate)])
        Terminal.printError(
            "Created \(out). Keep it secret. Copy the files of \(out)/node to /etc/peerbuild on each machine, "
                + "restart the nodes, and connect buildx with `peerbuild connect`, or without failover with:")
        Terminal.printResult(CertificateFiles.buildxCommand(directory: out + "/client", address: "tcp://\(first):1234"))
    }

    /// The hosts need no escaping, because the certificate has accepted them.
    private static func settings(seeds: [String]) -> String {
        // The only machine has nobody to wait for, but machines that are added later get the same file.
        let timeout = seeds.count == 1 ? "seed-timeout = \"2s\"\n" : ""
        return """
            # Node configuration: see peerbuild.toml(5). After a change: systemctl restart peerbuild

            [grpc]
            address = ["unix:///run/peerbuild/peerbuild.sock", "tcp://0.0.0.0:1234"]

            [grpc.tls]
            ca = "/etc/peerbuild/tls/ca.pem"
            cert = "/etc/peerbuild/tls/cert.pem"
            key = "/etc/peerbuild/tls/key.pem"

            [http]
            address = "0.0.0.0:7980"

            [cluster]
            key-file = "/etc/peerbuild/key"
            join = [\(seeds.map { "\"\($0):7946\"" }.joined(separator: ", "))]
            \(timeout)
            """
    }
}

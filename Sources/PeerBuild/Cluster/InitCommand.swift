internal import ArgumentParser
internal import Authorization
internal import ClusterModel
internal import Daemon
internal import Foundation
internal import GRPCTransport
internal import Login
internal import Sodium

/// `peerbuild init`: what `keygen`, `cert init` and `cert issue` create, and a configuration file that uses it.
struct InitCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "init", abstract: "Create the key, certificates and configuration of a new cluster",
        discussion: """
            Writes a certificate authority (CA), the directory node with the files for /etc/peerbuild on every \
            machine, and the directory client with an administrator's certificate. Saves a context \
            with it, and prints the commands that connect buildx.

            With --signer, this machine becomes the first node instead, and others join with `peerbuild token create` \
            and `peerbuild join`. No files are copied, and the nodes renew their certificates.
            """)

    @Argument(
        help: ArgumentHelp(
            "DNS names or IP addresses of the machines; with --signer, further names of this one", valueName: "host"))
    var hosts: [String] = []
    @Flag(help: "Start the cluster on this machine, whose node gets the CA's key")
    var signer: Bool = false
    @Option(help: ArgumentHelp("Directory to create", valueName: "dir"))
    var out = "peerbuild-cluster"

    @OptionGroup var machine: MachineFlags

    func validate() throws {
        guard !signer else { return }
        if hosts.isEmpty { throw ValidationError("name the machines, or start the cluster on this one with --signer") }
        if machine.isGiven { throw ValidationError("--config, --root and --no-start need --signer") }
    }

    func run() async throws {
        guard access(out, F_OK) != 0 else {
            throw CommandError("\(out) exists, and may have the keys of a cluster; choose a new directory with --out")
        }
        if signer { try await startSigner() } else { try await writeFiles() }
    }

    /// Writes the CA and an administrator's certificate, and returns the latter.
    private func writeAuthority(_ issuer: CertificateAuthority) throws -> CertificateAuthority.Issued {
        let authority = try issuer.export()
        let client = try issuer.issueClient(
            name: "admin", role: .admin, scope: .root, seconds: CertificateFiles.seconds(CertificateFiles.clientTTL))
        try CertificateFiles.write([("ca-key.pem", authority.key), ("ca.pem", authority.certificate)], to: out)
        try CertificateFiles.write(client, signedBy: authority.certificate, to: out + "/client")
        return client
    }

    private static func save(_ context: ClientContext, _ client: CertificateAuthority.Issued, authority: String) async {
        await ContextStore().saveOrWarn(
            context, files: [("ca.pem", authority), ("key.pem", client.key), ("cert.pem", client.certificate)])
    }

    private func startSigner() async throws {
        let node: LocalNode = try await machine.node()
        guard !node.enrollment.hasKeyRing else {
            throw CommandError(
                "\(node.configuration.root) already belongs to a cluster; stop the node and empty that directory, or name another with --root"
            )
        }
        let own: String = node.configuration.ownHost ?? "127.0.0.1"
        let names: [String] = hosts + (hosts.contains(own) ? [] : [own])
        if let problem = names.lazy.compactMap(CertificateHost.problem).first { throw CommandError(usage: problem) }
        let issuer: CertificateAuthority = try CertificateAuthority()
        let authority: CertificateAuthority.Issued = try issuer.export()
        let key: (privateKey: String, publicKey: [UInt8]) = try CertificateAuthority.makeClientKey()
        let certificate: String = try issuer.sign(
            node: PeerID(rawValue: try node.enrollment.identity().id), hosts: names, publicKey: key.publicKey,
            seconds: Int(node.configuration.cluster.certificateTTL.components.seconds))
        let cluster: JoinResponse.Cluster = JoinResponse.Cluster(
            keyRing: Data(ClusterKeyRing(primary: try .generate()).encoded()), members: [], settings: [:],
            bucketKey: nil)
        let client: CertificateAuthority.Issued = try writeAuthority(issuer)
        // `cert issue` reads the host for its command from here.
        try CertificateFiles.write([("cert.pem", certificate)], to: out + "/node")
        do {
            try await node.enroll(
                JoinResponse(cluster: cluster, certificate: certificate, authorityKey: authority.key),
                authority: authority.certificate, key: key.privateKey)
        } catch {
            // The command can then be repeated.
            if !node.enrollment.exists { try? FileManager.default.removeItem(atPath: out) }
            throw error
        }
        let port: UInt16 = node.configuration.api.tcpAddresses.first?.port ?? 1234
        let host: String = CertificateFiles.addressable(names).first ?? own
        let address: String = "tcp://\(host):\(port)"
        await Self.save(ClientContext(host: host, addresses: [address]), client, authority: authority.certificate)
        Terminal.printError(
            "Created \(out) with the CA and an administrator's certificate. Keep it secret. To add a machine, run "
                + "`peerbuild token create` here and `peerbuild join` there. Connect buildx with `peerbuild connect`, or with the files of "
                + "\(out)/client:")
        Terminal.printResult(CertificateFiles.connectCommand(directory: out + "/client", address: address))
    }

    private func writeFiles() async throws {
        var seen: Set<String> = []
        let seeds = CertificateFiles.addressable(hosts).filter { seen.insert($0).inserted }
        guard let first = seeds.first else {
            throw CommandError(usage: "all hosts are wildcards; name at least one machine, which the others join")
        }
        let key: String = try ClusterKey.generate().base64
        let issuer = try CertificateAuthority()
        let authority = try issuer.export()
        let node = try issuer.issueServer(hosts: hosts, seconds: CertificateFiles.seconds(CertificateFiles.nodeTTL))
        let client = try writeAuthority(issuer)
        try CertificateFiles.write(
            [("key", key + "\n"), ("peerbuild.toml", Self.settings(seeds: seeds))], to: out + "/node")
        try CertificateFiles.write(node, signedBy: authority.certificate, to: out + "/node/tls")
        await Self.save(
            ClientContext(host: first, addresses: seeds.map { "tcp://\($0):1234" }), client,
            authority: authority.certificate)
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

internal import Files
internal import Glibc

/// Makes the programs of a step use the recording proxy and trust its CA.
///
/// The variables name a file in `/dev`, which is in no layer and survives an upgrade of ca-certificates. For programs
/// that read none of them, the CA is also appended to the image's bundle until the step ends.
struct ProxyTrust {
    static let certificatePath = "/dev/.proxy-ca.pem"
    static let aptConfigurationPath = "/dev/.proxy-apt.conf"
    static let aptConfiguration = "Acquire::https::CAInfo \"\(certificatePath)\";\n"

    private static let bundles = [
        "/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem",
        "/etc/pki/tls/cacert.pem", "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", "/etc/ssl/cert.pem",
    ]
    private static let bundleBytesMax = 10 << 20

    private let root: RootedTree
    private let bundle: RootedTree.Location
    private let block: [UInt8]

    /// Returns a step's variables with those of the proxy, which replace its own.
    static func variables(replacing own: [String]) -> [String] {
        let proxy = "http://\(ConfinedNetwork.host):\(ConfinedNetwork.port)"
        let proxies = [("http_proxy", proxy), ("https_proxy", proxy), ("no_proxy", "127.0.0.1,localhost,::1")]
        let files = [
            "SSL_CERT_FILE", "CURL_CA_BUNDLE", "REQUESTS_CA_BUNDLE", "PIP_CERT", "NODE_EXTRA_CA_CERTS",
            "GIT_SSL_CAINFO", "CARGO_HTTP_CAINFO",
        ]
        let all = proxies.flatMap { [$0, ($0.0.uppercased(), $0.1)] } + files.map { ($0, certificatePath) }
        let names = all.map(\.0) + ["all_proxy", "ALL_PROXY"]
        let kept = own.filter { variable in !names.contains { variable.hasPrefix($0 + "=") } }
        let apt = own.defines("APT_CONFIG") ? [] : ["APT_CONFIG=" + aptConfigurationPath]
        return kept + all.map { "\($0.0)=\($0.1)" } + apt
    }

    /// Appends the CA to the bundle of a root file system; nil if it has none.
    ///
    /// A bind mount over the bundle would be simpler, but update-ca-certificates must be able to replace the file.
    init?(_ certificate: String, root: RootedTree) throws {
        let found = Self.bundles.lazy.compactMap { try? root.resolve($0) }.first {
            $0.exists && root.status($0)?.isRegularFile == true
        }
        guard let bundle = found, let before = root.status(bundle) else { return nil }
        self.root = root
        self.bundle = bundle
        block = Array("\n# buildkit proxy CA begin\n\(certificate)# buildkit proxy CA end\n".utf8)
        let file = try root.open(bundle, O_WRONLY | O_APPEND)
        try file.writeAll(block, name: bundle.text)
        futimens(file.number, [.omit, before.st_mtim])
    }

    /// Removes the CA after the step's processes have exited; the commit then drops the bundle if it is unchanged.
    func remove() throws {
        guard let location = try? root.resolve(bundle.text), let status = root.status(location), status.isRegularFile,
            var bytes = try root.open(location, O_RDONLY).readAll(bytesMax: Self.bundleBytesMax, name: bundle.text),
            let range = bytes.firstRange(of: block)
        else { return }
        bytes.removeSubrange(range)
        let file = try root.open(location, O_WRONLY | O_TRUNC)
        try file.writeAll(bytes, name: bundle.text)
        futimens(file.number, [.omit, status.st_mtim])
    }
}

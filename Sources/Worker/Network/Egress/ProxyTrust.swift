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
    private let upper: RootedTree
    private let bundle: RootedTree.Location
    private let block: [UInt8]
    private let modified: timespec
    /// The bundle and those of its directories that only the CA has copied up, deepest first.
    private var copiedUp: [(location: RootedTree.Location, status: stat)] = []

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
    /// `upperPath` is the upper directory of that overlay mount. A bind mount over the bundle would be simpler, but
    /// update-ca-certificates must be able to replace the file.
    init?(_ certificate: String, root: RootedTree, upperPath: String) throws {
        let found = Self.bundles.lazy.compactMap { try? root.resolve($0) }.first {
            $0.exists && root.status($0)?.isRegularFile == true
        }
        guard let bundle = found, let before = root.status(bundle) else { return nil }
        let upper = try RootedTree(upperPath)
        self.root = root
        self.upper = upper
        self.bundle = bundle
        block = Array("\n# buildkit proxy CA begin\n\(certificate)# buildkit proxy CA end\n".utf8)
        modified = before.st_mtim
        let path = sequence(first: bundle) { $0.components.count > 1 ? $0.parent : nil }
        let missing = Array(path).filter { upper.status($0) == nil }
        let file = try root.open(bundle, O_WRONLY | O_APPEND)
        try file.writeAll(block, name: bundle.text)
        futimens(file.number, [.omit, modified])
        copiedUp = missing.compactMap { location in upper.status(location).map { (location, $0) } }
    }

    /// Removes the CA, and with it the files that the step has not changed itself; its processes must have exited.
    func remove() throws {
        let untouched = copiedUp.prefix { location, before in
            guard let now = upper.status(location) else { return false }
            return now.st_ino == before.st_ino && now.st_ctim.tv_sec == before.st_ctim.tv_sec
                && now.st_ctim.tv_nsec == before.st_ctim.tv_nsec
        }
        try restoreContents()
        for (location, status) in untouched {
            let (directory, name) = try upper.openParent(of: location)
            let time = directory.status?.st_mtim ?? .omit
            // rmdir fails for a directory with entries, which is kept.
            guard unlinkat(directory.number, name, status.isDirectory ? Int32(AT_REMOVEDIR) : 0) == 0 else { return }
            futimens(directory.number, [.omit, time])
        }
    }

    private func restoreContents() throws {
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

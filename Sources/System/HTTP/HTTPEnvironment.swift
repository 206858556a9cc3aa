internal import Foundation

/// The proxies and certificate authorities that environment variables select for all outgoing HTTP requests.
package struct HTTPEnvironment: Sendable {
    /// Returns a new TCP socket of an address family, or -1.
    package typealias SocketOpener = @Sendable (_ family: Int32) -> Int32

    /// The settings of this process, read once.
    package static let process = HTTPEnvironment(ProcessInfo.processInfo.environment)
    private static let (begin, end) = ("-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----")

    /// The proxies, and the hosts that are reached without them.
    package let proxies: ProxySettings
    /// The PEM certificates of `SSL_CERT_FILE` and of all files in the directories of `SSL_CERT_DIR`.
    let authorities: [UInt8]
    /// As in Go, each variable replaces one of the system's two copies of its certificates: the bundle or the directory.
    let trustsSystem: Bool
    /// Opens the sockets of requests that use no proxy, for example in another network namespace.
    package var openDirectSocket: SocketOpener?

    /// Reads the variables and the certificate files that they name; unreadable files are skipped.
    package init(_ environment: [String: String]) {
        proxies = ProxySettings(environment: environment)
        let file = environment["SSL_CERT_FILE"] ?? ""
        let directories = (environment["SSL_CERT_DIR"] ?? "").split(separator: ":").map(String.init)
        // OpenSSL would find only files that are named after the hash of their subject.
        let paths = directories.flatMap { directory in
            ((try? FileManager.default.contentsOfDirectory(atPath: directory)) ?? []).map { directory + "/" + $0 }
        }
        // Debian's directory has two links to each certificate, and the bundle.
        var inodes: Set<[UInt64]> = []
        let files = (paths + [file]).filter { path in
            var status = stat()
            return stat(path, &status) == 0 && inodes.insert([UInt64(status.st_dev), UInt64(status.st_ino)]).inserted
        }
        let certificates = Set(files.flatMap(Self.certificates))
        authorities = Array(certificates.map(Self.pem).sorted().joined().utf8)
        trustsSystem = file.isEmpty || directories.isEmpty
    }

    /// Returns only the certificates of a file, in DER, because libcurl rejects a whole bundle for one block that it
    /// cannot parse.
    ///
    /// This searches bytes: a search in strings took a third of a node's startup time with Debian's certificates.
    private static func certificates(in path: String) -> [Data] {
        guard var rest = FileManager.default.contents(atPath: path) else { return [] }
        var found: [Data] = []
        while let stop = rest.range(of: Data(end.utf8)) {
            if let start = rest[..<stop.lowerBound].range(of: Data(begin.utf8), options: .backwards),
                let der = Data(
                    base64Encoded: rest[start.upperBound..<stop.lowerBound], options: .ignoreUnknownCharacters),
                !der.isEmpty
            {
                found.append(der)
            }
            rest = rest[stop.upperBound...]
        }
        return found
    }

    private static func pem(_ der: Data) -> String {
        let lines = der.base64EncodedString(options: [.lineLength64Characters, .endLineWithLineFeed])
        return [begin, lines.trimmingCharacters(in: .newlines), end, ""].joined(separator: "\n")
    }
}

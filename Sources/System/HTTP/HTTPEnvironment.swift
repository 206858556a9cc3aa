internal import Foundation

/// The proxies and certificate authorities that environment variables select for all outgoing HTTP requests.
package struct HTTPEnvironment: Sendable {
    /// The settings of this process, read once.
    package static let process = HTTPEnvironment(ProcessInfo.processInfo.environment)

    /// The proxies, and the hosts that are reached without them.
    package let proxies: ProxySettings
    /// The PEM certificates of `SSL_CERT_FILE` and of all files in the directories of `SSL_CERT_DIR`.
    let authorities: [UInt8]
    /// As in Go, each variable replaces one of the system's two copies of its certificates: the bundle or the directory.
    let trustsSystem: Bool

    /// Reads the variables and the certificate files that they name; unreadable files are skipped.
    package init(_ environment: [String: String]) {
        proxies = ProxySettings(environment: environment)
        let file = environment["SSL_CERT_FILE"] ?? ""
        let directories = (environment["SSL_CERT_DIR"] ?? "").split(separator: ":").map(String.init)
        // OpenSSL would find only files that are named after the hash of their subject.
        let paths = directories.flatMap { directory in
            ((try? FileManager.default.contentsOfDirectory(atPath: directory)) ?? []).map { directory + "/" + $0 }
        }
        let certificates = Set((paths + (file.isEmpty ? [] : [file])).flatMap(Self.certificates))
        authorities = Array(certificates.sorted().joined().utf8)
        trustsSystem = file.isEmpty || directories.isEmpty
    }

    /// Returns only the certificates of a file, because libcurl rejects a whole bundle for one block that it cannot
    /// parse.
    private static func certificates(in path: String) -> [String] {
        guard let data = FileManager.default.contents(atPath: path) else { return [] }
        let (begin, end) = ("-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----")
        return String(decoding: data, as: UTF8.self).components(separatedBy: begin).dropFirst().compactMap { block in
            guard let stop = block.range(of: end),
                let der = Data(base64Encoded: String(block[..<stop.lowerBound]), options: .ignoreUnknownCharacters),
                !der.isEmpty
            else { return nil }
            let lines = der.base64EncodedString(options: [.lineLength64Characters, .endLineWithLineFeed])
            return [begin, lines.trimmingCharacters(in: .newlines), end, ""].joined(separator: "\n")
        }
    }
}

internal import CCurl
internal import Foundation
internal import Synchronization

/// The certificate authorities that a Go program trusts on this machine (`crypto/x509`).
///
/// The paths that are compiled into libcurl and OpenSSL are those of the distribution that built them, so neither is used.
package final class SystemAuthorities: Sendable {
    /// The bundles of Debian and Alpine, RHEL, SUSE and others; the first that exists counts.
    private static let bundles = [
        "/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem",
        "/etc/pki/tls/cacert.pem", "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", "/etc/ssl/cert.pem",
    ]
    private static let directories = ["/etc/ssl/certs", "/etc/pki/tls/certs"]
    private static let (begin, end) = ("-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----")

    private let bundles: [String]
    private let directories: [String]
    private let loaded = Mutex<[UInt8]?>(nil)
    private let file: Mutex<Int32> = Mutex(-1)

    /// `SSL_CERT_FILE` replaces the system's bundle, and `SSL_CERT_DIR` its directories, which are below `root`.
    init(_ environment: [String: String], root: String = "") {
        let file = environment["SSL_CERT_FILE"] ?? ""
        let named = (environment["SSL_CERT_DIR"] ?? "").split(separator: ":").map(String.init)
        bundles = file.isEmpty ? Self.bundles.map { root + $0 } : [file]
        directories = named.isEmpty ? Self.directories.map { root + $0 } : named
    }

    /// The certificates in PEM form; the first use reads them, and skips unreadable files.
    package var pem: [UInt8] {
        loaded.withLock { loaded in
            let pem = loaded ?? read()
            loaded = pem
            return pem
        }
    }

    /// The path of a file in memory that contains `pem`; nil if there is none.
    ///
    /// libcurl parses a file once for all connections, but bytes for each one, which takes about 50 ms.
    var path: String? {
        let pem: [UInt8] = pem
        return file.withLock { file in
            if file < 0, !pem.isEmpty { file = peerbuild_curl_memory_file(pem, pem.count) }
            let path: String = "/proc/self/fd/\(file)"
            return file >= 0 && access(path, R_OK) == 0 ? path : nil
        }
    }

    deinit { file.withLock { if $0 >= 0 { close($0) } } }

    private func read() -> [UInt8] {
        // OpenSSL would find only files that are named after the hash of their subject.
        let paths = directories.flatMap { directory in
            ((try? FileManager.default.contentsOfDirectory(atPath: directory)) ?? []).map { directory + "/" + $0 }
        }
        // Debian's directory has two links to each certificate, and the bundle.
        var inodes: Set<[UInt64]> = []
        let files = (paths + bundles.filter { access($0, R_OK) == 0 }.prefix(1)).filter { path in
            var status = stat()
            return stat(path, &status) == 0 && inodes.insert([UInt64(status.st_dev), UInt64(status.st_ino)]).inserted
        }
        return Array(Set(files.flatMap(Self.certificates)).map(Self.pem).sorted().joined().utf8)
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
                isComplete([UInt8](der))
            {
                found.append(der)
            }
            rest = rest[stop.upperBound...]
        }
        return found
    }

    /// Whether the bytes are exactly one DER sequence of 128 bytes to 64 KiB.
    private static func isComplete(_ der: [UInt8]) -> Bool {
        guard der.count > 4, der[0] == 0x30 else { return false }
        return der[1] == 0x82
            ? der.count == 4 + Int(der[2]) * 256 + Int(der[3]) : der[1] == 0x81 && der.count == 3 + Int(der[2])
    }

    private static func pem(_ der: Data) -> String {
        let lines = der.base64EncodedString(options: [.lineLength64Characters, .endLineWithLineFeed])
        return [begin, lines.trimmingCharacters(in: .newlines), end, ""].joined(separator: "\n")
    }
}

internal import Foundation
internal import GRPCTransport
internal import GoFormats

/// Writes keys and certificates for the commands that issue them, and says how to use the files.
enum CertificateFiles {
    /// The default lifetimes of certificates.
    static let (nodeTTL, clientTTL) = ("8760h", "720h")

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
    static func path(of name: String, in directory: String) -> String {
        URL(filePath: "\(directory)/\(name).pem").absoluteURL.path
    }

    /// Returns the command that connects buildx with failover, with the client files in a directory.
    static func connectCommand(directory: String, address: String) -> String {
        let files: [String] = [("tlscacert", "ca"), ("tlscert", "cert"), ("tlskey", "key")].map { flag, name in
            "--\(flag) " + path(of: name, in: directory).shellQuoted
        }
        return "peerbuild connect \(files.joined(separator: " ")) \(address.shellQuoted)"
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
            "\(option)=\(path(of: file, in: directory))"
        }
        // buildx reads the options as a line of CSV.
        return "docker buildx create --use --name \(name) --node \(name) --driver remote --driver-opt "
            + CSVFields.line(options).shellQuoted + " " + address.shellQuoted
    }

    /// Returns the hosts that are no wildcards, in the form that can precede a port.
    static func addressable(_ hosts: [String]) -> [String] {
        hosts.filter { !$0.hasPrefix("*") }.map { $0.contains(":") ? "[\($0)]" : $0 }
    }
}

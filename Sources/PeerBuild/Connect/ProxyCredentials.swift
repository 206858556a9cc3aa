internal import Client
internal import Foundation
internal import GRPCTransport
internal import Tasks

/// The certificate with which the proxy connects to nodes: from files, from variables, or from a login that it renews.
struct ProxyCredentials: Sendable {
    /// A login is renewed when this part of its remaining time has passed, so a build starts with most of it.
    private static let renewalDivisor = 6
    /// The delay after a failed renewal, and the least one between two logins.
    private static let retryDelay = Duration.seconds(5)

    let tls: NodeConnection.TLS?
    /// Exists only if a file had to be written.
    private let directory: String
    private let login: (url: String, token: TokenFlags, publicKey: [UInt8])?

    /// Writes the files of `PEERBUILD_TLSCACERT_DATA` and its like, and the key of a login, to a new directory.
    ///
    /// The drivers of buildx can set variables, but cannot mount files.
    init(_ flags: TLSFlags, login: (url: String, token: TokenFlags)?, below parent: String) throws {
        let directory = "\(parent)/peerbuild-\(ClientBuild.randomID())"
        var (flags, files) = (flags, [(name: String, text: String)]())
        for (variable, name, path) in [
            ("PEERBUILD_TLSCACERT_DATA", "ca.pem", \TLSFlags.authority),
            ("PEERBUILD_TLSCERT_DATA", "cert.pem", \.certificate), ("PEERBUILD_TLSKEY_DATA", "key.pem", \.key),
        ] where flags[keyPath: path] == nil && (login == nil || name == "ca.pem") {
            guard let text = ProcessInfo.processInfo.environment[variable], !text.isEmpty else { continue }
            guard !text.contains("-----"), let data = Data(base64Encoded: text, options: .ignoreUnknownCharacters)
            else {
                throw CommandError("$\(variable) is not Base64; set it to the output of `base64 -w0 \(name)`")
            }
            files.append((name, String(decoding: data, as: UTF8.self)))
            flags[keyPath: path] = "\(directory)/\(name)"
        }
        if let login {
            guard flags.authority != nil else {
                throw CommandError(usage: "--login needs the cluster's CA in --tlscacert")
            }
            let key = try CertificateAuthority.makeClientKey()
            files.append(("key.pem", key.privateKey))
            flags.certificate = directory + "/cert.pem"
            flags.key = directory + "/key.pem"
            self.login = (login.url, login.token, key.publicKey)
        } else {
            self.login = nil
        }
        try flags.validate()
        if !files.isEmpty { try CertificateFiles.write(files, to: directory) }
        self.directory = directory
        tls = flags.tls
    }

    func remove() { try? FileManager.default.removeItem(atPath: directory) }

    /// Gets a certificate, if there is a login, and returns the delay until it is renewed.
    ///
    /// The key stays the same, so a connection never reads the files of two logins.
    func logIn() async throws -> Duration? {
        guard let login, let authority = tls?.authority, let path = tls?.certificate else { return nil }
        let certificate = try await login.token.certificate(
            for: login.publicKey, at: login.url, trusting: try TokenFlags.read(authority))
        try certificate.text.write(toFile: path, atomically: true, encoding: .utf8)
        let remaining = Duration.seconds(CertificateAuthority.expiry(in: path) - Int(Date.now.timeIntervalSince1970))
        // Each login of a guest has a new scope, and so an empty cache.
        return max(certificate.isGuest ? remaining - Self.retryDelay : remaining / Self.renewalDivisor, Self.retryDelay)
    }

    /// Renews the login until the task is cancelled.
    func renew(after first: Duration?) async throws {
        guard var delay = first else { return try await Promise<Void>().value }
        while true {
            try await Task.sleep(for: delay)
            delay = Self.retryDelay
            do { delay = try await logIn() ?? delay } catch {
                try Task.checkCancellation()
                Terminal.printError("peerbuild: the login was not renewed, and is tried again: \(error)")
            }
        }
    }
}

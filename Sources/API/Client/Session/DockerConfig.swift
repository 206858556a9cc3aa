internal import Foundation
internal import Tasks

/// The Docker CLI's registry credentials: `config.json` with `auths`, `credHelpers` and `credsStore`.
package struct DockerConfig: Sendable, Hashable {
    package struct Credentials: Sendable, Hashable {
        /// Empty when `secret` is an identity token.
        package var username: String
        package var secret: String
    }

    private struct File: Decodable {
        var auths: [String: Entry]?
        var credHelpers: [String: String]?
        var credsStore: String?
    }

    private struct Entry: Decodable, Hashable {
        var auth: String?
        var username: String?
        var password: String?
        var identitytoken: String?
        var registrytoken: String?
    }

    private struct HelperResponse: Decodable {
        var Username: String
        var Secret: String
    }

    /// The user name with which helpers mark an identity token.
    private static let tokenUser = "<token>"
    private static let hubHosts: Set<String> = ["docker.io", "index.docker.io", "registry-1.docker.io"]
    private static let hubKey = "https://index.docker.io/v1/"

    private var auths: [String: Credentials] = [:]
    private var registryTokens: [String: String] = [:]
    private var helpers: [String: String] = [:]
    private var store: String?

    /// Creates a configuration without credentials.
    package init() {}

    /// Reads `config.json` in `directory`.
    ///
    /// A missing file means no credentials.
    package init(directory: String) throws(DockerConfigError) {
        let path = directory + "/config.json"
        guard let data = FileManager.default.contents(atPath: path) else {
            self.init()
            return
        }
        try self.init(json: Array(data), path: path)
    }

    package init(json: [UInt8], path: String) throws(DockerConfigError) {
        let file: File
        do { file = try JSONDecoder().decode(File.self, from: Data(json)) } catch {
            throw .malformed(path: path, reason: "\(error)")
        }
        store = file.credsStore.flatMap { $0.isEmpty ? nil : $0 }
        helpers = file.credHelpers ?? [:]
        for (key, entry) in file.auths ?? [:] {
            if let credentials = try Self.credentials(entry, key: key, path: path) {
                auths[Self.host(of: key)] = credentials
            }
            if let token = entry.registrytoken, !token.isEmpty { registryTokens[Self.host(of: key)] = token }
        }
    }

    private static func credentials(_ entry: Entry, key: String, path: String) throws(DockerConfigError) -> Credentials?
    {
        if let token = entry.identitytoken, !token.isEmpty { return Credentials(username: "", secret: token) }
        if let auth = entry.auth, !auth.isEmpty {
            guard let data = Data(base64Encoded: auth) else {
                throw .malformed(path: path, reason: "auths[\"\(key)\"].auth is not base64")
            }
            let text = String(decoding: data.prefix { $0 != 0 }, as: UTF8.self)
            guard let colon = text.firstIndex(of: ":") else {
                throw .malformed(path: path, reason: "auths[\"\(key)\"].auth is not the base64 of USER:PASSWORD")
            }
            return Credentials(username: String(text[..<colon]), secret: String(text[text.index(after: colon)...]))
        }
        guard let username = entry.username, let password = entry.password else { return nil }
        return Credentials(username: username, secret: password)
    }

    /// Extracts the host from a key, which may have a scheme and a path.
    private static func host(of key: String) -> String {
        var text = key[...]
        for scheme in ["https://", "http://"] where text.hasPrefix(scheme) { text = text.dropFirst(scheme.count) }
        let host = String(text.prefix { $0 != "/" })
        return hubHosts.contains(host) ? "docker.io" : host
    }

    /// Returns the credentials for a registry host, or nil for anonymous access.
    ///
    /// May run a credential helper.
    package func credentials(forHost host: String) async throws(DockerConfigError) -> Credentials? {
        let name = Self.host(of: host)
        let server = name == "docker.io" ? Self.hubKey : name
        let helper = helpers.first { Self.host(of: $0.key) == name }?.value ?? store
        if let helper, let credentials = try await Self.runHelper(helper, server) { return credentials }
        return auths[name]
    }

    /// The bearer token that is configured for a registry host (`registrytoken`), if any.
    package func registryToken(forHost host: String) -> String? { registryTokens[Self.host(of: host)] }

    /// Less than the minute for which a node waits for credentials, so that the error names the helper.
    private static let helperTimeout = Duration.seconds(50)

    /// Runs `docker-credential-NAME get`.
    ///
    /// Returns nil if the helper has no credentials for the server.
    private static func runHelper(_ helper: String, _ server: String) async throws(DockerConfigError) -> Credentials? {
        guard helper.utf8.allSatisfy({ $0 != UInt8(ascii: "/") && $0 != 0 }) else {
            throw .helperFailed(helper, reason: "its name is not that of a program in PATH")
        }
        let program = "docker-credential-\(helper)"
        let (text, status): (String, Int32)
        do {
            let running = try ClientProgram([program, "get"], input: server, timeout: helperTimeout)
            (text, status) = try await withTaskCancellationHandler {
                try await BlockingThread.run { try running.finish() }
            } onCancel: {
                running.kill()
            }
        } catch let error as ClientProgram.Failure {
            throw .helperFailed(
                program,
                reason: "\(error); check `echo \(server) | \(program) get`, or remove it from Docker's config.json")
        } catch {
            throw .helperFailed(program, reason: "\(error)")
        }
        guard status == 0 else {
            if text.contains("credentials not found") { return nil }
            throw .helperFailed(program, reason: text.trimmingCharacters(in: .whitespacesAndNewlines))
        }
        guard let answer = try? JSONDecoder().decode(HelperResponse.self, from: Data(text.utf8)) else {
            throw .helperFailed(program, reason: "its output is not JSON with Username and Secret")
        }
        return Credentials(username: answer.Username == tokenUser ? "" : answer.Username, secret: answer.Secret)
    }
}

/// A failure to read credentials.
package enum DockerConfigError: Error, Hashable, CustomStringConvertible {
    case malformed(path: String, reason: String)
    case helperFailed(String, reason: String)

    package var description: String {
        switch self {
        case .malformed(let path, let reason): "\(path): \(reason)"
        case .helperFailed(let program, let reason): "credential helper \(program): \(reason)"
        }
    }
}

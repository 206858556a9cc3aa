internal import Foundation
internal import GoFormats
package import Interfaces
internal import Tasks
internal import TextFiles

/// The Docker CLI's registry credentials: `config.json` with `auths`, `credHelpers` and `credsStore`.
package struct DockerConfig: Sendable, Hashable {
    private struct HelperResponse: Decodable {
        var Username: String
        var Secret: String
    }

    /// The user name with which helpers mark an identity token.
    private static let tokenUser = "<token>"
    private static let variable = "DOCKER_AUTH_CONFIG"
    private static let hubHosts: Set<String> = ["docker.io", "index.docker.io", "registry-1.docker.io"]
    /// Docker's other registries, which accept the login of Docker Hub.
    private static let hubBackedHosts: Set<String> = ["dhi.io", "registry.scout.docker.com"]
    private static let defaultEngine: String = "unix:///var/run/docker.sock"
    private static let proxyFields: [String: String] = [
        "HTTP_PROXY": "httpProxy", "HTTPS_PROXY": "httpsProxy", "NO_PROXY": "noProxy", "FTP_PROXY": "ftpProxy",
    ]
    private static let hubKey = "https://index.docker.io/v1/"

    /// The credentials of `DOCKER_AUTH_CONFIG`, which have precedence over helpers and the file.
    private var overrides: [String: RegistryCredentials] = [:]
    private var auths: [String: RegistryCredentials] = [:]
    private var registryTokens: [String: String] = [:]
    private var helpers: [String: String] = [:]
    private var store: String?
    /// The variables of `proxies`, by the address of a Docker engine or `default`.
    private var allProxies: [String: [String: String]] = [:]
    /// The proxy variables that a build gets as arguments, such as `HTTP_PROXY`.
    package private(set) var proxies: [String: String] = [:]

    /// Creates a configuration without credentials.
    package init() {}

    /// Reads `config.json` and `DOCKER_AUTH_CONFIG` as the Docker CLI does.
    ///
    /// A missing or blank one has no credentials, and malformed JSON only causes a warning.
    ///
    /// - Throws: `TextFileError` if the file exists, and cannot be read as text.
    package init(environment: [String: String], warn: (String) -> Void) throws {
        func variable(_ name: String) -> String? { environment[name]?.nonEmpty }
        let home = variable("HOME") ?? getpwuid(getuid()).map { String(cString: $0.pointee.pw_dir) } ?? ""
        let path = (variable("DOCKER_CONFIG") ?? home + "/.docker") + "/config.json"
        // A container that runs with another user ID often keeps a `HOME` which that user cannot enter.
        if access(path, F_OK) != 0, errno == EACCES {
            warn("the directory of \(path) belongs to another user; set DOCKER_CONFIG to use registry credentials")
        } else if let text = try TextFile.readIfPresent(path) {
            do { try read(Array(text.utf8), path: path) } catch {
                warn("\(error); correct the file to use its credentials")
            }
        }
        proxies = allProxies[variable("DOCKER_HOST") ?? Self.defaultEngine] ?? allProxies["default"] ?? [:]
        do { overrides = try Self.overrides(in: variable(Self.variable) ?? "") } catch {
            warn("\(error); the variable is ignored")
        }
    }

    package init(json: [UInt8], path: String) throws(DockerConfigError) { try read(json, path: path) }

    private mutating func read(_ json: [UInt8], path: String) throws(DockerConfigError) {
        let file = try Self.firstObject(in: json, path: path)
        store = file.text("credsStore")
        for helper in file.field("credHelpers")?.members ?? [] { helpers[helper.name] = helper.value.string }
        for entry in file.field("proxies")?.members ?? [] {
            allProxies[entry.name] = Self.proxyFields.compactMapValues { entry.value.text($0) }
        }
        var failure: DockerConfigError?
        let logins = file.field("auths")?.members ?? []
        // The entry whose key is the host itself comes last, so that it wins over those with a path or a scheme.
        for entry in logins.filter({ !Self.isExact($0.name) }) + logins.filter({ Self.isExact($0.name) }) {
            let host = Self.host(of: entry.name)
            do { auths[host] = try Self.credentials(entry.value, key: entry.name, path: path) ?? auths[host] } catch {
                failure = error
            }
            if let token = entry.value.text("registrytoken") { registryTokens[host] = token }
        }
        if let failure { throw failure }
    }

    /// Like Go's decoder, this ignores what follows the object, such as a second one that a script has appended.
    private static func firstObject(in json: [UInt8], path: String) throws(DockerConfigError) -> JSONValue {
        guard json.contains(where: { $0 > UInt8(ascii: " ") }) else { return .object([]) }
        let ends = json.indices.lazy.filter { json[$0] == UInt8(ascii: "}") }
        guard
            let object = JSONValue(parsing: json) ?? ends.compactMap({ JSONValue(parsing: Array(json[...$0])) }).first,
            object == .null || object == .object(object.members)
        else { throw .malformed(path: path, reason: "it is not a JSON object") }
        return object
    }

    /// The Docker CLI rejects the whole variable if it has any other field.
    private static func overrides(in text: String) throws(DockerConfigError) -> [String: RegistryCredentials] {
        let object = try firstObject(in: Array(text.utf8), path: variable)
        let entries = object.field("auths")?.members ?? []
        guard object.members.allSatisfy({ $0.name.lowercased() == "auths" }),
            entries.allSatisfy({ $0.value.members.count == 1 && $0.value.text("auth") != nil })
        else {
            throw .malformed(path: variable, reason: #"it is not of the form {"auths":{"HOST":{"auth":"BASE64"}}}"#)
        }
        var found: [String: RegistryCredentials] = [:]
        for entry in entries {
            found[host(of: entry.name)] = try credentials(entry.value, key: entry.name, path: variable)
        }
        return found
    }

    private static func credentials(
        _ entry: JSONValue, key: String, path: String
    ) throws(DockerConfigError) -> RegistryCredentials? {
        if let token = entry.text("identitytoken") { return RegistryCredentials(username: "", secret: token) }
        // `base64` breaks long lines.
        if let auth = entry.text("auth")?.filter({ !$0.isNewline }) {
            guard let data = Data(base64Encoded: auth) else {
                throw .malformed(path: path, reason: "auths[\"\(key)\"].auth is not base64")
            }
            let text = String(decoding: data.prefix { $0 != 0 }, as: UTF8.self)
            guard case (let username, let secret?) = text.cut(at: ":") else {
                throw .malformed(path: path, reason: "auths[\"\(key)\"].auth is not the base64 of USER:PASSWORD")
            }
            return RegistryCredentials(username: username, secret: secret)
        }
        guard let username = entry.field("username")?.string, let password = entry.field("password")?.string else {
            return nil
        }
        return RegistryCredentials(username: username, secret: password)
    }

    private static func isExact(_ key: String) -> Bool {
        key == (host(of: key) == "docker.io" ? hubKey : host(of: key))
    }

    /// Extracts the host from a key, which may have a scheme and a path.
    static func host(of key: String) -> String {
        let host = String(key.trimmingPrefix("https://").trimmingPrefix("http://").prefix { $0 != "/" })
        return hubHosts.contains(host) ? "docker.io" : host
    }

    /// Returns the credentials for a registry host, or nil for anonymous access.
    ///
    /// May run a credential helper.
    package func credentials(forHost host: String) async throws(DockerConfigError) -> RegistryCredentials? {
        let name = Self.host(of: host)
        if let credentials = overrides[name] { return credentials }
        let server = name == "docker.io" ? Self.hubKey : name
        let helper = helpers[server] ?? helpers.sorted(by: <).first { Self.host(of: $0.key) == name }?.value ?? store
        if let helper, !helper.isEmpty, let credentials = try await Self.runHelper(helper, server) {
            return credentials
        }
        guard auths[name] == nil, Self.hubBackedHosts.contains(name) else { return auths[name] }
        return try? await credentials(forHost: "docker.io")
    }

    /// The bearer token that is configured for a registry host (`registrytoken`), if any.
    package func registryToken(forHost host: String) -> String? {
        overrides[Self.host(of: host)] == nil ? registryTokens[Self.host(of: host)] : nil
    }

    /// Less than the minute for which a node waits for credentials, so that the error names the helper.
    private static let helperTimeout = Duration.seconds(50)

    /// Runs `docker-credential-NAME get`.
    ///
    /// Returns nil if the helper has no credentials for the server.
    private static func runHelper(
        _ helper: String, _ server: String
    ) async throws(DockerConfigError) -> RegistryCredentials? {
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
        return RegistryCredentials(username: answer.Username == tokenUser ? "" : answer.Username, secret: answer.Secret)
    }
}

extension JSONValue {
    /// Go matches the names of fields without regard to case.
    fileprivate func field(_ name: String) -> JSONValue? {
        members.last { $0.name.lowercased() == name.lowercased() }?.value
    }

    fileprivate func text(_ name: String) -> String? { field(name)?.string?.nonEmpty }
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

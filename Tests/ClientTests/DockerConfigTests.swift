internal import Foundation
internal import Interfaces
internal import Testing

@testable internal import Client

@Suite struct DockerConfigTests {
    private static func config(_ json: String) throws -> DockerConfig {
        try DockerConfig(json: Array(json.utf8), path: "config.json")
    }

    @Test func `credentials are found by host, with or without a scheme, and by all names of Docker Hub`() async throws
    {
        let auth = Data("user:pa:ss".utf8).base64EncodedString()
        let config = try Self.config(
            """
            {"auths": {"https://index.docker.io/v1/": {"auth": "\(auth)"}, "https://r.example/v2/": {"auth": "\(auth)"},
             "token.example:5000": {"identitytoken": "tok"}, "empty.example": {}}, "HttpHeaders": {"x": "y"}}
            """)
        for host in ["registry-1.docker.io", "docker.io", "r.example"] {
            #expect(try await config.credentials(forHost: host) == .init(username: "user", secret: "pa:ss"))
        }
        #expect(try await config.credentials(forHost: "token.example:5000") == .init(username: "", secret: "tok"))
        #expect(try await config.credentials(forHost: "empty.example") == nil)
        #expect(try await config.credentials(forHost: "token.example") == nil)
    }

    @Test(arguments: ["{", #"{"auths": {"r": {"auth": "%%%"}}}"#, #"{"auths": {"r": {"auth": "bm9jb2xvbg=="}}}"#])
    func `the error for a malformed config.json includes its path`(json: String) {
        let error = #expect(throws: DockerConfigError.self) { try Self.config(json) }
        #expect(error?.description.hasPrefix("config.json: ") == true)
    }

    /// Returns the user name for `r`, and the warnings.
    private static func load(file: String?, variable: String = "") async throws -> (user: String?, warnings: [String]) {
        let home = NSTemporaryDirectory() + "docker-config-" + UUID().uuidString
        try FileManager.default.createDirectory(atPath: home + "/.docker", withIntermediateDirectories: true)
        defer { try? FileManager.default.removeItem(atPath: home) }
        try file?.write(toFile: home + "/.docker/config.json", atomically: false, encoding: .utf8)
        var warnings: [String] = []
        let environment = ["HOME": home, "DOCKER_CONFIG": "", "DOCKER_AUTH_CONFIG": variable]
        let config = try DockerConfig(environment: environment) { warnings.append($0) }
        return (try await config.credentials(forHost: "r")?.username, warnings)
    }

    private static let file = #"{"auths": {"r": {"username": "file", "password": "p"}}}"#
    /// The user is `env`.
    private static let variable = #"{"auths": {"r": {"auth": "ZW52OnA="}}}"#

    @Test(arguments: [nil, "", "\n", "{}", "null", #"{"auths": null}"#, #"{"auths": {"r": null}}"#])
    func `a missing or blank config.json means no credentials`(file: String?) async throws {
        #expect(try await Self.load(file: file) == (nil, []))
    }

    @Test func `a config.json that is not text is an error, and does not count as absent`() async {
        let error = await #expect(throws: (any Error).self) { try await Self.load(file: "{\0}\0") }
        #expect(error.map { "\($0)" }?.contains("config.json:1: the line has a NUL") == true)
    }

    @Test(arguments: [
        file + "\n" + variable, file + "}", #"{"Auths": {"r": {"Username": "file", "Password": "p"}}}"#,
        #"{"auths": {"r": {"auth": "ZmlsZ\nTpw"}}}"#,
        #"{"auths": {"r": {"auth": "ZmlsZTpw"}, "r/team": {"auth": "ZW52OnA="}}}"#,
    ])
    func `config.json is read as leniently as by Go`(file: String) async throws {
        #expect(try await Self.load(file: file) == ("file", []))
    }

    @Test(arguments: [nil, file, #"{"credsStore": "absent"}"#])
    func `DOCKER_AUTH_CONFIG has precedence over the file and its helpers`(file: String?) async throws {
        #expect(try await Self.load(file: file, variable: Self.variable) == ("env", []))
    }

    @Test func `hosts that DOCKER_AUTH_CONFIG lacks come from the file`() async throws {
        let other = Self.variable.replacing(#""r""#, with: #""other""#)
        #expect(try await Self.load(file: Self.file, variable: other) == ("file", []))
    }

    @Test(arguments: ["marker", #"{"auths": {"r": {"auth": "marker!"}}}"#, #"["marker"]"#])
    func `a malformed file or variable gives a warning without its content`(text: String) async throws {
        let results = [
            try await Self.load(file: text, variable: Self.variable),
            try await Self.load(file: Self.file, variable: text),
        ]
        #expect(results.map(\.user) == ["env", "file"])
        #expect(results.map(\.warnings.count) == [1, 1])
        #expect(!results.flatMap(\.warnings).joined().contains("marker"))
    }

    @Test func `the error for a missing credential helper includes its name`() async throws {
        let config = try Self.config(#"{"credHelpers": {"r.example": "no-such-helper-here"}}"#)
        let error = await #expect(throws: DockerConfigError.self) {
            _ = try await config.credentials(forHost: "r.example")
        }
        #expect(error?.description.contains("docker-credential-no-such-helper-here") == true)
    }
}

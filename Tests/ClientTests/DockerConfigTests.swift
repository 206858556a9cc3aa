internal import Foundation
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

    @Test func `a missing config.json means no credentials`() async throws {
        #expect(try await DockerConfig(directory: "/no/such/directory").credentials(forHost: "r") == nil)
    }

    @Test func `the error for a missing credential helper includes its name`() async throws {
        let config = try Self.config(#"{"credHelpers": {"r.example": "no-such-helper-here"}}"#)
        let error = await #expect(throws: DockerConfigError.self) {
            _ = try await config.credentials(forHost: "r.example")
        }
        #expect(error?.description.contains("docker-credential-no-such-helper-here") == true)
    }
}

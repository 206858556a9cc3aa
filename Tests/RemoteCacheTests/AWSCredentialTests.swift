import Exporters
import Foundation
import GoFormats
import HTTP
import RegistryFixtures
import Testing

@testable import RemoteCache

/// Tests the node's own S3 credentials.
@Suite struct AWSCredentialTests {
    private static let files = [
        "/home/.aws/credentials":
            "[default]\r\naws_access_key_id = D # old\r\naws_secret_access_key=d/+=\r\n[ci]\naws_access_key_id=C\n",
        "/home/.aws/config": """
        [profile  ci]
        aws_access_key_id = overridden
        aws_secret_access_key = "c"
        aws_session_token = t
        [profile web]
        role_arn = arn
        web_identity_token_file = /token
        [profile chained]
        role_arn = arn
        source_profile = default
        """,
    ]

    private static func source(_ environment: [String: String]) throws -> AWSCredentialSource {
        try AWSCredentialSource(environment: environment.merging(["HOME": "/home"]) { own, _ in own }) { files[$0] }
    }

    @Test func `credential sources are tried in the same order as in the AWS SDK`() throws {
        var environment = ["HOME": "/nowhere"]
        let steps: [([String: String], AWSCredentialSource)] = [
            ([:], .instance(endpoint: "http://169.254.169.254")),
            (["AWS_CONTAINER_CREDENTIALS_FULL_URI": "http://agent/"], .container(url: "http://agent/")),
            (["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI": "/v2"], .container(url: "http://169.254.170.2/v2")),
            (["HOME": "/home", "AWS_PROFILE": ""], .keys(.init(id: "D", secret: "d/+=", sessionToken: nil))),
            (["AWS_PROFILE": "ci"], .keys(.init(id: "C", secret: "c", sessionToken: "t"))),
            (["AWS_PROFILE": "web"], .webIdentity(tokenFile: "/token", role: "arn", sessionName: "peerbuild")),
            (
                ["AWS_WEB_IDENTITY_TOKEN_FILE": "/f", "AWS_ROLE_ARN": "r", "AWS_ROLE_SESSION_NAME": "n"],
                .webIdentity(tokenFile: "/f", role: "r", sessionName: "n")
            ),
            (
                ["AWS_ACCESS_KEY_ID": "E", "AWS_SECRET_ACCESS_KEY": "e", "AWS_SESSION_TOKEN": "s"],
                .keys(.init(id: "E", secret: "e", sessionToken: "s"))
            ),
        ]
        for (more, expected) in steps {
            environment.merge(more) { $1 }
            #expect(try Self.source(environment) == expected)
        }
    }

    @Test(arguments: [
        (["AWS_PROFILE": "chained"], "uses role_arn"), (["AWS_PROFILE": "typo"], "names typo"),
        (["HOME": "/nowhere", "AWS_EC2_METADATA_DISABLED": "true"], "add access_key_id"),
    ])
    func `an unusable credential source does not fall back to another identity`(
        environment: [String: String], text: String
    ) {
        let error = #expect(throws: AWSCredentialError.self) { try Self.source(environment) }
        #expect(error?.description.contains(text) == true)
    }

    /// Starts one server that fakes STS, the container endpoint and IMDSv2.
    private static func services(expiring seconds: Int64) async throws -> LoopbackHTTPServer {
        let expiry = Timestamp(seconds: Int64(Date().timeIntervalSince1970) + seconds).rfc3339
        let json = #"{"AccessKeyId":"ID","SecretAccessKey":"KEY","Token":"SESSION","Expiration":"\#(expiry)"}"#
        let xml =
            "<Credentials><AccessKeyId>ID</AccessKeyId><SecretAccessKey>KEY</SecretAccessKey>"
            + "<SessionToken>SESSION</SessionToken><Expiration>\(expiry)</Expiration></Credentials>"
        return try await LoopbackHTTPServer.start { request in
            let (form, roles) = (
                String(decoding: request.body, as: UTF8.self), "/latest/meta-data/iam/security-credentials/"
            )
            let hasSession = request.header("X-aws-ec2-metadata-token") == "imds"
            let text: String? =
                switch (request.method, request.target) {
                case ("POST", "/") where form.hasSuffix("&WebIdentityToken=j%2Bwt"): xml
                case ("GET", "/container") where request.header("Authorization") == "j+wt": json
                case ("PUT", "/latest/api/token"): "imds"
                case ("GET", roles) where hasSession: "builder\n"
                case ("GET", roles + "builder") where hasSession: json
                default: nil
                }
            return .init(text == nil ? 403 : 200, body: Array((text ?? "").utf8))
        }
    }

    @Test(arguments: ["web identity", "container", "instance"], [60, 3600] as [Int64])
    func `temporary credentials are fetched, and renewed shortly before they expire`(
        source: String, seconds: Int64
    ) async throws {
        let file = FileManager.default.temporaryDirectory.path + "/peerbuild-token-" + UUID().uuidString
        try "j+wt\n".write(toFile: file, atomically: false, encoding: .utf8)
        defer { try? FileManager.default.removeItem(atPath: file) }
        let server = try await Self.services(expiring: seconds)
        let url = "http://" + server.host
        let environments = [
            "web identity": ["AWS_WEB_IDENTITY_TOKEN_FILE": file, "AWS_ROLE_ARN": "r", "AWS_ENDPOINT_URL_STS": url],
            "container": [
                "AWS_CONTAINER_CREDENTIALS_FULL_URI": url + "/container",
                "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": file,
            ],
            "instance": ["AWS_EC2_METADATA_SERVICE_ENDPOINT": url],
        ]
        let environment = (environments[source] ?? [:]).merging(["HOME": "/nowhere"]) { $1 }
        let credentials = AWSCredentials(given: nil, environment: environment, limits: HTTPLimits())
        #expect(try await credentials.keys() == .init(id: "ID", secret: "KEY", sessionToken: "SESSION"))
        let count = server.requests.count
        _ = try await credentials.keys()
        #expect(server.requests.count == (seconds == 60 ? 2 * count : count))
        try await server.stop()
        #expect(try await credentials.keys().id == "ID", "a failed renewal leaves valid keys in use")
    }
}

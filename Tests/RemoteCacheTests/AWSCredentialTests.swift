import Exporters
import Foundation
import GoFormats
import HTTP
import RegistryFixtures
import Synchronization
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
        external_id = x
        [profile own]
        role_arn = arn
        source_profile = own
        aws_access_key_id = O
        aws_secret_access_key = o
        [profile loop]
        role_arn = arn
        source_profile = loop
        [profile machine]
        role_arn = arn
        credential_source = Ec2InstanceMetadata
        ec2_metadata_service_endpoint_mode = IPv6
        ec2_metadata_v1_disabled = true
        [profile program]
        credential_process = "/a b/c" --role "d#e" ; a comment
        s3 =
          credential_process = nested
        [profile sso]
        sso_session = company
        """,
    ]

    private static func source(_ environment: [String: String]) throws -> AWSCredentialSource {
        try AWSCredentialSource(
            AWSSettings(environment: environment.merging(["HOME": "/home"]) { own, _ in own }) { files[$0] })
    }

    private static var now: Int64 { Int64(Date().timeIntervalSince1970) }

    @Test func `credential sources are tried in the same order as in the AWS SDK`() throws {
        var environment = ["HOME": "/nowhere"]
        let steps: [([String: String], AWSCredentialSource)] = [
            ([:], .instance(endpoint: "http://169.254.169.254", allowsVersion1: true)),
            (["AWS_CONTAINER_CREDENTIALS_FULL_URI": "http://agent/"], .container(url: "http://agent/")),
            (["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI": "/v2"], .container(url: "http://169.254.170.2/v2")),
            (["HOME": "/home", "AWS_PROFILE": ""], .keys(.init(id: "D", secret: "d/+=", sessionToken: nil))),
            (["AWS_PROFILE": "ci"], .keys(.init(id: "C", secret: "c", sessionToken: "t"))),
            (["AWS_PROFILE": "web"], .webIdentity(.init(arn: "arn"), tokenFile: "/token")),
            (
                ["AWS_PROFILE": "chained"],
                .role(.init(arn: "arn", externalID: "x"), source: .keys(.init(id: "D", secret: "d/+=")))
            ),
            (["AWS_PROFILE": "own"], .role(.init(arn: "arn"), source: .keys(.init(id: "O", secret: "o")))),
            (
                ["AWS_PROFILE": "machine"],
                .role(.init(arn: "arn"), source: .instance(endpoint: "http://[fd00:ec2::254]", allowsVersion1: false))
            ),
            (["AWS_PROFILE": "program"], .process(command: #""/a b/c" --role "d#e""#)),
            (
                ["AWS_WEB_IDENTITY_TOKEN_FILE": "/f", "AWS_ROLE_ARN": "r", "AWS_ROLE_SESSION_NAME": "n"],
                .webIdentity(.init(arn: "r", sessionName: "n"), tokenFile: "/f")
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
        (["AWS_PROFILE": "sso"], "uses sso_session"), (["AWS_PROFILE": "loop"], "leads back to loop"),
        (["AWS_PROFILE": "typo"], "names typo"),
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
        #expect(try await credentials.keys(at: Self.now) == .init(id: "ID", secret: "KEY", sessionToken: "SESSION"))
        let count = server.requests.count
        _ = try await credentials.keys(at: Self.now)
        #expect(server.requests.count == (seconds == 60 ? 2 * count : count))
        try await server.stop()
        #expect(try await credentials.keys(at: Self.now).id == "ID", "a failed renewal leaves valid keys in use")
    }

    /// A metadata service at which `token` is the response to the request for a session token.
    ///
    /// The SDK for Go goes on without one, except after status 400 (`feature/ec2/imds/token_provider.go`).
    private func instanceKeys(
        token: LoopbackHTTPServer.Response, status: Int = 200, _ more: [String: String] = [:]
    ) async throws -> String {
        let server = try await LoopbackHTTPServer.start { request in
            guard request.method == "GET" else { return token }
            let text = request.target.hasSuffix("/") ? "role" : #"{"AccessKeyId":"ID","SecretAccessKey":"KEY"}"#
            return .init(status, body: Array(text.utf8))
        }
        let environment = ["HOME": "/nowhere", "AWS_EC2_METADATA_SERVICE_ENDPOINT": "http://" + server.host]
        let credentials = AWSCredentials(given: nil, environment: environment.merging(more) { $1 }, limits: .init())
        let result: String
        do { result = try await credentials.keys(at: Self.now).id } catch { result = "\(error)" }
        try await server.stop()
        return result
    }

    @Test func `an instance role is read without a session token, if that is allowed`() async throws {
        let lost = LoopbackHTTPServer.Response(200, silentAfter: -1)
        #expect(try await instanceKeys(token: lost) == "ID")
        #expect(try await instanceKeys(token: .init(405)) == "ID")
        #expect(try await instanceKeys(token: .init(400)).contains("status 400"))
        #expect(try await instanceKeys(token: lost, status: 401).contains("hop limit"))
        #expect(try await instanceKeys(token: lost, ["AWS_EC2_METADATA_V1_DISABLED": "true"]).contains("hop limit"))
    }

    /// `aws_signing_helper update` of IAM Roles Anywhere rewrites the file.
    @Test func `keys are read again after a minute, and survive an empty file`() async throws {
        let server = try await Self.services(expiring: 3600)
        let file = try AWSProfileFile(keyID: "first")
        var environment = file.environment
        environment["AWS_EC2_METADATA_DISABLED"] = nil
        environment["AWS_EC2_METADATA_SERVICE_ENDPOINT"] = "http://" + server.host
        let credentials = AWSCredentials(given: nil, environment: environment, limits: HTTPLimits())
        #expect(try await credentials.keys(at: 0).id == "first")
        try file.write(keyID: "second")
        #expect(try await credentials.keys(at: 59).id == "first")
        #expect(try await credentials.keys(at: 60).id == "second")
        try file.write("")
        #expect(try await credentials.keys(at: 120).id == "second")
        try await server.stop()
    }

    /// The output is that of `credentials/processcreds`, and STS throttles with status 400 (`aws/retry/standard.go`).
    @Test func `a role is assumed with the keys of a program, also if STS throttles`() async throws {
        let count = Atomic(0)
        let server = try await LoopbackHTTPServer.start { _ in
            count.add(1, ordering: .relaxed).newValue == 1
                ? .init(400, body: Array("<ErrorResponse><Error><Code>Throttling</Code></Error></ErrorResponse>".utf8))
                : .init(
                    200, body: Array("<R><AccessKeyId>ID</AccessKeyId><SecretAccessKey>K</SecretAccessKey></R>".utf8))
        }
        let file = try AWSProfileFile(keyID: "unused")
        try file.write(
            """
            [default]
            role_arn = arn:aws:iam::1:role/r
            source_profile = program
            external_id = x
            region = eu-west-1
            endpoint_url = http://\(server.host)
            [program]
            credential_process = echo '{"Version":1,"AccessKeyId":"P","SecretAccessKey":"p","SessionToken":"t"}'
            """)
        let credentials = AWSCredentials(given: nil, environment: file.environment, limits: HTTPLimits())
        #expect(try await credentials.keys(at: Self.now).id == "ID")
        let request = try #require(server.requests.last)
        #expect(
            String(decoding: request.body, as: UTF8.self)
                == "Action=AssumeRole&ExternalId=x&RoleArn=arn%3Aaws%3Aiam%3A%3A1%3Arole%2Fr"
                + "&RoleSessionName=peerbuild&Version=2011-06-15")
        let authorization = try #require(request.header("Authorization"))
        #expect(authorization.contains("Credential=P/") && authorization.contains("/eu-west-1/sts/"))
        #expect(request.header("x-amz-security-token") == "t")
        try await server.stop()
    }

    @Test(arguments: [
        ("printf secret; exit 3", 60, "exited with 3"), ("yes secret", 60, "too much"), ("sleep 60", 0, "timed out"),
    ])
    func `a failed credential program is reported without its output`(command: String, seconds: Int, text: String) async
    {
        let error = await #expect(throws: AWSCredentialError.self) {
            try await AWSCredentialProcess.output(of: command, timeout: .seconds(seconds))
        }
        #expect(error?.cause.contains(text) == true && error?.cause.contains("secret") == false)
    }
}

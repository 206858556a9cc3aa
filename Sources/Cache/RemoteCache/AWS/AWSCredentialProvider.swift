internal import Foundation
internal import GoFormats
internal import HTTP
internal import OCI

/// Keys, and the Unix second at which they expire.
struct AWSLease: Sendable {
    let keys: S3Options.Keys
    let expires: Int64?
}

/// Gets keys from a source of credentials.
///
/// No client input controls where the node's identity token is sent.
struct AWSCredentialProvider: Sendable {
    /// Metadata services are link-local, and outside a cloud nothing responds, so the timeouts are short.
    private static let metadataLimits: HTTPLimits = HTTPLimits(
        connectTimeout: .seconds(1), responseTimeout: .seconds(5))
    /// Beyond the hop limit the token never arrives, and the cache bucket allows ten seconds for a whole request.
    private static let tokenLimits: HTTPLimits = HTTPLimits(connectTimeout: .seconds(1), responseTimeout: .seconds(1))
    /// STS also asks for a retry if a token is invalid, which must not take the whole retry timeout.
    private static let stsAttemptsMax: Int = 5

    let settings: AWSSettings
    let limits: HTTPLimits

    func lease(from source: AWSCredentialSource) async throws -> AWSLease {
        do {
            switch source {
            case .keys(let keys): return AWSLease(keys: keys, expires: nil)
            case .webIdentity(let role, let file):
                return try await assume(role, "AssumeRoleWithWebIdentity", ["WebIdentityToken": Self.token(in: file)])
            case .role(let role, let source):
                let keys: S3Options.Keys = try await lease(from: source).keys
                return try await assume(role, "AssumeRole", ["ExternalId": role.externalID], signingWith: keys)
            case .process(let command):
                return try Self.lease(json: await AWSCredentialProcess.output(of: command), from: "credential_process")
            case .container(let url): return try await containerKeys(at: url)
            case .instance(let endpoint, let allowsVersion1):
                return try await instanceKeys(at: endpoint, allowsVersion1: allowsVersion1)
            }
        } catch let error as RemoteCacheError {
            throw AWSCredentialError(error.description)
        }
    }

    /// Read for each renewal, because the kubelet rotates the file.
    private static func token(in path: String) throws -> String {
        guard let text: String = try AWSSettings.read(path) else {
            throw AWSCredentialError("cannot read the token file \(path)")
        }
        return text.trimmingCharacters(in: .whitespacesAndNewlines)
    }

    // MARK: STS

    private func assume(
        _ role: AWSCredentialSource.Role, _ action: String, _ more: [String: String?],
        signingWith keys: S3Options.Keys? = nil
    ) async throws -> AWSLease {
        let url: String = settings.endpoint(of: "sts") ?? "https://" + AWSEndpoints(settings).sts(in: settings.region)
        guard let address: HTTPAddress = HTTPAddress(url) else {
            throw AWSCredentialError("the endpoint of STS, \(url), is no URL")
        }
        let common: [String: String?] = [
            "Action": action, "Version": "2011-06-15", "RoleArn": role.arn, "RoleSessionName": role.sessionName,
            "DurationSeconds": role.durationSeconds,
        ]
        let fields: [String: String] = common.merging(more) { $1 }.compactMapValues { $0 }
        let pairs: [String] = fields.map { $0.key + "=" + PercentEncoding.encode($0.value) }
        let form: [UInt8] = Array(pairs.sorted().joined(separator: "&").utf8)
        let region: String = settings.region ?? AWSEndpoints.defaultRegion
        let sts: AWSClient = AWSClient(
            BackendClient(backend: "STS at \(url)", limits: limits, attemptsMax: Self.stsAttemptsMax))
        let xml: String = try await sts.result { time in
            var headers: [String: String] = ["content-type": "application/x-www-form-urlencoded"]
            if let keys {
                headers["host"] = address.authority
                headers = AWSSignature(keys: keys, region: region, service: "sts").sign(
                    "POST", path: String(address.url.dropFirst(address.origin.count)), headers: headers,
                    payload: Digest.of(form), time: AWSSignature.timestamp(time))
            }
            var request: HTTPRequest = HTTPRequest("POST", url: url, body: HTTPBody(form))
            request.followsRedirects = false
            for (name, value) in headers { request.set(name, value) }
            return AWSClient.Attempt(request: request)
        }.text
        let elements: XMLElements = XMLElements(xml.utf8)
        return try Self.lease(from: "STS") { elements[$0] }
    }

    // MARK: Metadata services

    private func containerKeys(at url: String) async throws -> AWSLease {
        var request: HTTPRequest = HTTPRequest(url: url)
        let file: String? = settings.variable("container_authorization_token_file")
        if let token: String = try file.map(Self.token) ?? settings.variable("container_authorization_token") {
            request.set("Authorization", token)
        }
        let name: String = "the container credential endpoint"
        return try Self.lease(json: await Self.text(of: request, from: name), from: name)
    }

    private func instanceKeys(at endpoint: String, allowsVersion1: Bool) async throws -> AWSLease {
        let name: String = "the EC2 instance metadata service"
        var session: HTTPRequest = HTTPRequest("PUT", url: endpoint + "/latest/api/token")
        session.set("X-aws-ec2-metadata-token-ttl-seconds", "60")
        var request: HTTPRequest = HTTPRequest(url: endpoint + "/latest/meta-data/iam/security-credentials/")
        var isTokenLost: Bool = false
        do {
            do {
                let token: String = try await Self.text(of: session, from: name, limits: Self.tokenLimits)
                request.set("X-aws-ec2-metadata-token", token)
            } catch let error as RemoteCacheError {
                if case .unreachable = error { isTokenLost = true }
                if case .httpStatus(status: 400, _, _) = error { throw error }
                guard allowsVersion1 else { throw error }
            }
            let roles: String = try await Self.text(of: request, from: name)
            request.url += roles.prefix { !$0.isNewline }
            return try Self.lease(json: await Self.text(of: request, from: name), from: name)
        } catch let error as RemoteCacheError where isTokenLost {
            throw AWSCredentialError(
                "\(error); no session token arrived, so for a container on EC2, raise the instance's hop limit to 2")
        }
    }

    /// Bypasses proxies, which would return the credentials of their own machine.
    private static func text(
        of request: HTTPRequest, from name: String, limits: HTTPLimits = metadataLimits
    ) async throws -> String {
        let service: BackendClient = BackendClient(
            backend: name, limits: limits, attemptsMax: 2, environment: HTTPEnvironment([:]))
        let response: HTTPResponse = try await service.send {
            var request: HTTPRequest = request
            request.followsRedirects = false
            return request
        }
        return String(decoding: try await service.document(response), as: UTF8.self)
    }

    // MARK: Responses

    private static func lease(json: String, from service: String) throws -> AWSLease {
        let fields: [String: Any]? = try? JSONSerialization.jsonObject(with: Data(json.utf8)) as? [String: Any]
        if let version: Int = fields?["Version"] as? Int, version != 1 {
            throw AWSCredentialError("the response of \(service) has the unknown version \(version)")
        }
        return try lease(from: service) { fields?[$0] as? String }
    }

    private static func lease(from service: String, _ field: (String) -> String?) throws -> AWSLease {
        guard let id: String = field("AccessKeyId"), let secret: String = field("SecretAccessKey") else {
            throw AWSCredentialError("the response of \(service) has no keys")
        }
        let token: String? = field("SessionToken") ?? field("Token")
        return AWSLease(
            keys: S3Options.Keys(id: id, secret: secret, sessionToken: token == "" ? nil : token),
            expires: field("Expiration").flatMap(Timestamp.init(rfc3339:))?.seconds)
    }
}

internal import Exporters
internal import Foundation
internal import GoFormats
internal import HTTP
internal import TextFiles

/// The keys that sign the requests of one S3 cache: those of the client's request, or else the node's own.
///
/// No client input controls where the node's identity token is sent.
actor AWSCredentials {
    private typealias Lease = (keys: S3Options.Keys, expires: Date?)

    /// Temporary keys are renewed this many seconds before they expire.
    private static let renewalSeconds = 300.0
    /// Metadata services are link-local, and outside a cloud nothing responds, so the timeouts are short.
    private static let metadataLimits = HTTPLimits(connectTimeout: .seconds(2), responseTimeout: .seconds(5))

    private let environment: [String: String]
    private var limits: HTTPLimits
    private var current: Lease?

    init(given: S3Options.Keys?, environment: [String: String], limits: HTTPLimits) {
        self.environment = environment.filter { !$1.isEmpty }
        self.limits = limits
        // The node's configuration names the token service, and a build does not.
        self.limits.egressLists = EgressLists()
        current = given.map { ($0, nil) }
    }

    /// Returns valid keys, renewing them if necessary; if that fails, the old ones serve until they expire.
    func keys() async throws -> S3Options.Keys {
        if let current, (current.expires?.timeIntervalSinceNow ?? .infinity) > Self.renewalSeconds {
            return current.keys
        }
        do {
            let lease = try await fetch()
            current = lease
            return lease.keys
        } catch {
            guard let current, current.expires?.timeIntervalSinceNow ?? 0 > 0 else { throw error }
            return current.keys
        }
    }

    private func fetch() async throws -> Lease {
        switch try AWSCredentialSource(environment: environment, read: Self.read) {
        case .keys(let keys): (keys, nil)
        case .webIdentity(let file, let role, let name):
            try await assume(role, sessionName: name, token: Self.token(in: file))
        case .container(let url): try await containerKeys(at: url)
        case .instance(let endpoint): try await instanceKeys(at: endpoint)
        }
    }

    /// Returns nil for a missing file; skipping one that cannot be read would select another identity.
    static func read(_ path: String) throws(AWSCredentialError) -> String? {
        // A service's account may not even look into its home directory.
        guard FileManager.default.fileExists(atPath: path) else { return nil }
        do { return try TextFile.read(path) } catch { throw AWSCredentialError(error.description) }
    }

    /// Read for each renewal, because the kubelet rotates the file.
    private static func token(in path: String) throws -> String {
        guard let text = try read(path) else { throw AWSCredentialError("cannot read the token file \(path)") }
        return text.trimmingCharacters(in: .whitespacesAndNewlines)
    }

    private func assume(_ role: String, sessionName: String, token: String) async throws -> Lease {
        let regional = (environment["AWS_REGION"] ?? environment["AWS_DEFAULT_REGION"]).map {
            "https://sts.\($0).amazonaws.com" + ($0.hasPrefix("cn-") ? ".cn" : "")
        }
        let url = environment["AWS_ENDPOINT_URL_STS"] ?? environment["AWS_ENDPOINT_URL"] ?? regional
        let form = [
            ("Action", "AssumeRoleWithWebIdentity"), ("Version", "2011-06-15"), ("RoleArn", role),
            ("RoleSessionName", sessionName), ("WebIdentityToken", token),
        ].map { $0 + "=" + AWSSignature.escaped($1) }.joined(separator: "&")
        var request = HTTPRequest("POST", url: url ?? "https://sts.amazonaws.com", body: HTTPBody(Array(form.utf8)))
        request.set("Content-Type", "application/x-www-form-urlencoded")
        let xml = try await Self.text(
            of: request, from: BackendClient(backend: "STS at \(request.url)", limits: limits))
        return try Self.lease(from: "STS") { BackendClient.element($0 == "Token" ? "SessionToken" : $0, in: xml) }
    }

    private func containerKeys(at url: String) async throws -> Lease {
        var request = HTTPRequest(url: url)
        let file = environment["AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"]
        if let token = try file.map(Self.token) ?? environment["AWS_CONTAINER_AUTHORIZATION_TOKEN"] {
            request.set("Authorization", token)
        }
        let service = Self.metadataService("the container credential endpoint")
        return try Self.lease(json: await Self.text(of: request, from: service), from: service.backend)
    }

    private func instanceKeys(at endpoint: String) async throws -> Lease {
        let service = Self.metadataService("the EC2 instance metadata service")
        var session = HTTPRequest("PUT", url: endpoint + "/latest/api/token")
        session.set("X-aws-ec2-metadata-token-ttl-seconds", "60")
        var request = HTTPRequest(url: endpoint + "/latest/meta-data/iam/security-credentials/")
        request.set("X-aws-ec2-metadata-token", try await Self.text(of: session, from: service))
        let roles = try await Self.text(of: request, from: service)
        request.url += roles.prefix { !$0.isNewline }
        return try Self.lease(json: await Self.text(of: request, from: service), from: service.backend)
    }

    /// Creates a client that bypasses proxies, which would return the credentials of their own machine.
    private static func metadataService(_ name: String) -> BackendClient {
        BackendClient(backend: name, limits: metadataLimits, attemptsMax: 2, environment: HTTPEnvironment([:]))
    }

    private static func text(of request: HTTPRequest, from service: BackendClient) async throws -> String {
        do {
            let response = try await service.send {
                var request = request
                request.followsRedirects = false
                return request
            }
            return String(decoding: try await service.document(response), as: UTF8.self)
        } catch let error as RemoteCacheError {
            throw AWSCredentialError(error.description)
        }
    }

    private static func lease(json: String, from service: String) throws -> Lease {
        let fields = try? JSONSerialization.jsonObject(with: Data(json.utf8)) as? [String: Any]
        return try lease(from: service) { fields?[$0] as? String }
    }

    private static func lease(from service: String, _ field: (String) -> String?) throws -> Lease {
        guard let id = field("AccessKeyId"), let secret = field("SecretAccessKey") else {
            throw AWSCredentialError("the response of \(service) has no keys")
        }
        let expires = field("Expiration").flatMap(Timestamp.init(rfc3339:))
        return (
            S3Options.Keys(id: id, secret: secret, sessionToken: field("Token")),
            expires.map { Date(timeIntervalSince1970: Double($0.seconds)) }
        )
    }
}

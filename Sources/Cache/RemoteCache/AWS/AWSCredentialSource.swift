/// The source of a node's own AWS credentials, chosen in the order of the AWS SDKs' default credential chain.
enum AWSCredentialSource: Sendable, Hashable {
    /// A role to assume at STS.
    struct Role: Sendable, Hashable {
        var arn: String
        var sessionName: String = "peerbuild"
        var externalID: String?
        var durationSeconds: String?
    }

    case keys(S3Options.Keys)
    /// An OpenID Connect token in a file, exchanged at STS: IAM roles for service accounts on EKS, and CI systems.
    case webIdentity(Role, tokenFile: String)
    /// A role that is assumed with other credentials.
    indirect case role(Role, source: AWSCredentialSource)
    /// A shell command that prints keys.
    case process(command: String)
    /// The credential endpoint of ECS or EKS Pod Identity.
    case container(url: String)
    /// The role of an EC2 instance.
    case instance(endpoint: String, allowsVersion1: Bool)

    /// Profile settings that are refused with an error, because ignoring them would use another identity.
    private static let unsupportedKeys: [String] = ["sso_session", "sso_start_url", "login_session"]

    /// Whether this is the source that remains if no profile has credentials.
    var isFallback: Bool {
        switch self {
        case .container, .instance: true
        case .keys, .webIdentity, .role, .process: false
        }
    }

    /// Chooses the source.
    init(_ settings: AWSSettings) throws(AWSCredentialError) {
        if let found: Self = Self.keys(in: settings.variable) ?? Self.webIdentity(in: settings.variable) {
            self = found
        } else {
            self = try Self.profile(settings.profileName, in: settings, visited: [])
        }
    }

    /// `visited` has the profiles whose `source_profile` led here.
    private static func profile(
        _ name: String, in settings: AWSSettings, visited: [String]
    ) throws(AWSCredentialError) -> Self {
        let values: [String: String] = settings.profile(name)
        if values.isEmpty, name != "default" || !visited.isEmpty {
            let setting: String = visited.isEmpty ? "AWS_PROFILE" : "source_profile"
            throw AWSCredentialError("\(setting) names \(name), which is in no configuration file")
        }
        let keys: Self? = Self.keys(in: { values[$0] })
        // The keys of a source profile count without its role, so a profile can be its own source.
        if let keys, !visited.isEmpty { return keys }
        guard !visited.contains(name) else { throw AWSCredentialError("source_profile leads back to \(name)") }
        let source: Self
        if let other: String = values["source_profile"] {
            source = try profile(other, in: settings, visited: visited + [name])
        } else if let keys {
            source = keys
        } else if let kind: String = values["credential_source"] {
            source = try named(kind, in: settings)
        } else if let identity: Self = Self.webIdentity(in: { values[$0] }) {
            return identity
        } else if let key: String = unsupportedKeys.first(where: { values[$0] != nil }) {
            throw AWSCredentialError("the profile \(name) uses \(key), which is not supported")
        } else if let command: String = values["credential_process"] {
            source = .process(command: command)
        } else if let container: Self = Self.container(in: settings) {
            source = container
        } else {
            source = try Self.instance(in: settings)
        }
        guard let role: Role = Self.role(in: { values[$0] }) else { return source }
        guard values["mfa_serial"] == nil else {
            throw AWSCredentialError("the profile \(name) uses mfa_serial, which is not supported")
        }
        return .role(role, source: source)
    }

    /// Resolves the value of `credential_source`.
    private static func named(_ kind: String, in settings: AWSSettings) throws(AWSCredentialError) -> Self {
        let found: Self?
        switch kind {
        case "Environment": found = Self.keys(in: settings.variable)
        case "EcsContainer": found = Self.container(in: settings)
        case "Ec2InstanceMetadata": found = try Self.instance(in: settings)
        default: found = nil
        }
        guard let found else { throw AWSCredentialError("credential_source names \(kind), which this node lacks") }
        return found
    }

    private static func keys(in value: (String) -> String?) -> Self? {
        guard let id: String = value("aws_access_key_id"), let secret: String = value("aws_secret_access_key") else {
            return nil
        }
        return .keys(S3Options.Keys(id: id, secret: secret, sessionToken: value("aws_session_token")))
    }

    private static func role(in value: (String) -> String?) -> Role? {
        guard let arn: String = value("role_arn") else { return nil }
        var role: Role = Role(arn: arn, externalID: value("external_id"), durationSeconds: value("duration_seconds"))
        if let name: String = value("role_session_name") { role.sessionName = name }
        return role
    }

    private static func webIdentity(in value: (String) -> String?) -> Self? {
        guard let file: String = value("web_identity_token_file"), let role: Role = Self.role(in: value) else {
            return nil
        }
        return .webIdentity(role, tokenFile: file)
    }

    private static func container(in settings: AWSSettings) -> Self? {
        let relative: String? = settings.variable("container_credentials_relative_uri")
        let url: String? =
            relative.map { "http://169.254.170.2" + $0 } ?? settings.variable("container_credentials_full_uri")
        return url.map { .container(url: $0) }
    }

    private static func instance(in settings: AWSSettings) throws(AWSCredentialError) -> Self {
        guard !settings.isTrue("ec2_metadata_disabled") else { throw AWSCredentialError("none are configured") }
        let mode: String = settings["ec2_metadata_service_endpoint_mode"] ?? "IPv4"
        let addresses: [String: String] = ["ipv4": "http://169.254.169.254", "ipv6": "http://[fd00:ec2::254]"]
        guard let endpoint: String = settings["ec2_metadata_service_endpoint"] ?? addresses[mode.lowercased()] else {
            throw AWSCredentialError("ec2_metadata_service_endpoint_mode is \(mode), and must be IPv4 or IPv6")
        }
        return .instance(
            endpoint: endpoint.hasSuffix("/") ? String(endpoint.dropLast()) : endpoint,
            allowsVersion1: !settings.isTrue("ec2_metadata_v1_disabled"))
    }
}

/// The reason why a node has no AWS credentials.
package struct AWSCredentialError: Error, Hashable, CustomStringConvertible {
    package let cause: String

    init(_ cause: String) { self.cause = cause }

    package var description: String {
        "no credentials for the s3 cache: the request has none, and the node has none (\(cause)); "
            + "add access_key_id and secret_access_key, or give the nodes AWS credentials"
    }
}

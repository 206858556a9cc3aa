internal import Foundation

/// The source of a node's own AWS credentials, chosen in the order of the AWS SDKs' default credential chain.
enum AWSCredentialSource: Sendable, Hashable {
    case keys(S3Options.Keys)
    /// An OpenID Connect token in a file, exchanged at STS: IAM roles for service accounts on EKS, and CI systems.
    case webIdentity(tokenFile: String, role: String, sessionName: String)
    /// The credential endpoint of ECS or EKS Pod Identity.
    case container(url: String)
    /// The role of an EC2 instance, by IMDSv2.
    case instance(endpoint: String)

    /// Profile settings that are refused with an error, because ignoring them would use another identity.
    private static let unsupportedKeys = ["role_arn", "credential_process", "sso_session", "sso_start_url"]

    /// Returns the text of a file, or nil if there is none.
    typealias Reader = (String) throws(AWSCredentialError) -> String?

    /// Chooses the source.
    init(environment: [String: String], read: Reader) throws(AWSCredentialError) {
        let environment = environment.filter { !$1.isEmpty }
        func source(_ value: (String) -> String?) -> AWSCredentialSource? {
            if let id = value("aws_access_key_id"), let secret = value("aws_secret_access_key") {
                return .keys(S3Options.Keys(id: id, secret: secret, sessionToken: value("aws_session_token")))
            }
            guard let file = value("web_identity_token_file"), let role = value("role_arn") else { return nil }
            return .webIdentity(tokenFile: file, role: role, sessionName: value("role_session_name") ?? "peerbuild")
        }
        if let found = source({ environment[($0.hasPrefix("aws_") ? $0 : "aws_" + $0).uppercased()] }) {
            self = found
            return
        }
        let name = environment["AWS_PROFILE"] ?? "default"
        let profile = try Self.profile(in: environment, read: read)
        let isWebIdentity = profile["web_identity_token_file"] != nil && profile["aws_access_key_id"] == nil
        if !isWebIdentity, let key = Self.unsupportedKeys.first(where: { profile[$0] != nil }) {
            throw AWSCredentialError("the profile \(name) uses \(key), which is not supported")
        }
        if let found = source({ profile[$0] }) {
            self = found
        } else if profile.isEmpty, name != "default" {
            throw AWSCredentialError("AWS_PROFILE names \(name), which is in no configuration file")
        } else if let path = environment["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"] {
            self = .container(url: "http://169.254.170.2" + path)
        } else if let url = environment["AWS_CONTAINER_CREDENTIALS_FULL_URI"] {
            self = .container(url: url)
        } else if environment["AWS_EC2_METADATA_DISABLED"]?.lowercased() != "true" {
            let endpoint = environment["AWS_EC2_METADATA_SERVICE_ENDPOINT"] ?? "http://169.254.169.254"
            self = .instance(endpoint: endpoint.hasSuffix("/") ? String(endpoint.dropLast()) : endpoint)
        } else {
            throw AWSCredentialError("none are configured")
        }
    }

    /// Returns the settings of the selected profile.
    static func profile(in environment: [String: String], read: Reader) throws(AWSCredentialError) -> [String: String] {
        let name = environment["AWS_PROFILE"] ?? "default"
        let directory = (environment["HOME"] ?? NSHomeDirectory()) + "/.aws/"
        let config = try read(environment["AWS_CONFIG_FILE"] ?? directory + "config") ?? ""
        let credentials = try read(environment["AWS_SHARED_CREDENTIALS_FILE"] ?? directory + "credentials") ?? ""
        return section(["profile " + name] + (name == "default" ? [name] : []), in: config)
            .merging(section([name], in: credentials)) { $1 }
    }

    /// The settings of the sections with one of `names` in an INI file.
    private static func section(_ names: [String], in text: String) -> [String: String] {
        var values: [String: String] = [:]
        var isInside = false
        for line in text.split(whereSeparator: \.isNewline) {
            let line = line.trimmingCharacters(in: .whitespaces)
            if line.hasPrefix("[") {
                let words = line.dropFirst().prefix { $0 != "]" }.split(whereSeparator: \.isWhitespace)
                isInside = names.contains(words.joined(separator: " "))
            } else if isInside, let equals = line.firstIndex(of: "=") {
                // No value that is used here contains a blank, so the rest of the line is a comment.
                let value = line[equals...].dropFirst().split(whereSeparator: \.isWhitespace).first
                let name: String = line[..<equals].trimmingCharacters(in: .whitespaces).lowercased()
                // The SDK for Go removes quotes too.
                values[name] = value?.trimmingCharacters(in: ["\"", "'"])
            }
        }
        return values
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

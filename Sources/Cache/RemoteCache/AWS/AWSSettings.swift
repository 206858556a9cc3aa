internal import Foundation
internal import GoFormats
internal import TextFiles

/// A node's `AWS_` variables and the profiles in its AWS files.
struct AWSSettings: Sendable {
    /// Returns the text of a file, or nil if there is none.
    typealias Reader = (String) throws(AWSCredentialError) -> String?

    /// The variables that are not empty.
    let environment: [String: String]
    private let profiles: [String: [String: String]]

    init(environment: [String: String], read: Reader = Self.read) throws(AWSCredentialError) {
        let environment: [String: String] = environment.filter { !$1.isEmpty }
        let directory: String = (environment["HOME"] ?? NSHomeDirectory()) + "/.aws/"
        let config: String = try read(environment["AWS_CONFIG_FILE"] ?? directory + "config") ?? ""
        let keys: String = try read(environment["AWS_SHARED_CREDENTIALS_FILE"] ?? directory + "credentials") ?? ""
        var profiles: [String: [String: String]] = [:]
        for (section, key, value) in Self.entries(of: config)
        where section == "default" || section.hasPrefix("profile ") {
            profiles[String(section.trimmingPrefix("profile ")), default: [:]][key] = value
        }
        for (section, key, value) in Self.entries(of: keys) { profiles[section, default: [:]][key] = value }
        self.environment = environment
        self.profiles = profiles
    }

    /// Uses only the variables.
    init(variables: [String: String]) {
        environment = variables.filter { !$1.isEmpty }
        profiles = [:]
    }

    /// The name of the selected profile.
    var profileName: String { environment["AWS_PROFILE"] ?? "default" }

    /// Returns the settings of a profile; empty if there is none.
    func profile(_ name: String) -> [String: String] { profiles[name] ?? [:] }

    /// Returns the variable that stands for a key of profiles: `AWS_ROLE_ARN` for `role_arn`.
    func variable(_ key: String) -> String? { environment["AWS_" + key.trimmingPrefix("aws_").uppercased()] }

    /// Returns a setting from its variable, or else from the selected profile.
    subscript(key: String) -> String? { variable(key) ?? profile(profileName)[key] }

    func isTrue(_ key: String) -> Bool { self[key]?.lowercased() == "true" }

    var region: String? { variable("region") ?? variable("default_region") ?? self["region"] }

    /// Returns the URL that replaces Amazon's for a service, such as `s3`.
    func endpoint(of service: String) -> String? {
        isTrue("ignore_configured_endpoint_urls") ? nil : variable("endpoint_url_" + service) ?? self["endpoint_url"]
    }

    /// Returns nil for a missing file; skipping one that cannot be read would select another identity.
    static func read(_ path: String) throws(AWSCredentialError) -> String? {
        // A service's account may not even look into its home directory.
        guard FileManager.default.fileExists(atPath: path) else { return nil }
        do { return try TextFile.read(path) } catch { throw AWSCredentialError(error.description) }
    }

    /// Parses an INI file, without the indented settings that follow a key such as `s3 =`.
    private static func entries(of text: String) -> [(section: String, key: String, value: String)] {
        var entries: [(section: String, key: String, value: String)] = []
        var section: String = ""
        var isNested: Bool = false
        for whole in text.split(whereSeparator: \.isNewline) {
            let line: String = withoutComment(whole)
            if line.hasPrefix("[") {
                section = line.dropFirst().prefix { $0 != "]" }.split(whereSeparator: \.isWhitespace)
                    .joined(separator: " ")
                isNested = false
            } else if let equals: String.Index = line.firstIndex(of: "=") {
                if isNested, whole.first?.isWhitespace == true { continue }
                let key: String = line[..<equals].trimmingCharacters(in: .whitespaces).lowercased()
                let value: String = line[equals...].dropFirst().trimmingCharacters(in: .whitespaces)
                isNested = value.isEmpty && !key.hasPrefix("aws_")
                if !value.isEmpty { entries.append((section, key, unquoted(value))) }
            }
        }
        return entries
    }

    /// A comment starts with `#` or `;`, at the start of the line or after a blank.
    private static func withoutComment(_ line: Substring) -> String {
        let start: String.Index? = line.indices.first { index in
            "#;".contains(line[index]) && line[..<index].last?.isWhitespace != false
        }
        return line[..<(start ?? line.endIndex)].trimmingCharacters(in: .whitespaces)
    }

    /// Removes quotes around the whole value, but not those of a command such as `"a b" "c"`.
    private static func unquoted(_ value: String) -> String {
        let inner: Substring = value.dropFirst().dropLast()
        guard let quote: Character = value.first, "\"'".contains(quote), value.last == quote, !inner.contains(quote)
        else { return value }
        return String(inner)
    }
}

internal import Foundation
internal import OCI

/// Removes passwords and tokens from a build's options.
///
/// History records outlive their builds, and every client can read them.
package enum SecretRedaction {
    /// Replaces a secret.
    package static let mask = "xxxxx"
    private static let secretWords = ["secret", "token", "passw", "credential", "access_key", "accesskey"]

    package static func redactingSecrets(_ attributes: [String: String]) -> [String: String] {
        var kept = attributes
        for (name, value) in attributes {
            if isSecret(name), !value.isEmpty {
                kept[name] = mask
            } else if name == "cache-imports" || name == "cache-from" {
                kept[name] = cacheOptions(value)
            } else if name.lowercased().hasSuffix("_proxy"), !value.contains("://") {
                kept[name] = String(redactingCredentials("://" + value).dropFirst("://".count))
            } else {
                kept[name] = redactingCredentials(value)
            }
        }
        return kept
    }

    package static func isSecret(_ name: String) -> Bool {
        let name = name.lowercased()
        return secretWords.contains { name.contains($0) }
    }

    /// Masks the user information of URLs, because tokens appear as user names and as passwords.
    ///
    /// `ssh://git@host` is kept: without a password, the name is no secret.
    package static func redactingCredentials(_ text: String) -> String {
        guard text.contains("://"), text.contains("@") else { return text }
        var result = ""
        var rest = text[...]
        while let start = rest.range(of: "://") {
            let isSSH = rest[..<start.lowerBound].suffix(3).lowercased() == "ssh"
            result += rest[..<start.upperBound]
            rest = rest[start.upperBound...]
            let authority = rest.prefix { !"/?# \t\n\"',".contains($0) }
            // In an image reference, `@` is followed by a digest and not by a host.
            guard let at = authority.lastIndex(of: "@"),
                Digest(String(authority[authority.index(after: at)...])) == nil
            else { continue }
            let user = authority[..<at]
            let isPlainName = isSSH && !user.contains(":")
            result += isPlainName ? String(user) : mask
            rest = rest[at...]
        }
        return result + rest
    }

    private struct CacheSource: Codable {
        private enum CodingKeys: String, CodingKey {
            case type = "Type"
            case attributes = "Attrs"
        }

        var type: String?
        var attributes: [String: String]?
    }

    /// Redacts the attributes in a JSON list of caches; other text is treated as plain references.
    private static func cacheOptions(_ text: String) -> String {
        guard var sources = try? JSONDecoder().decode([CacheSource].self, from: Data(text.utf8)) else {
            return redactingCredentials(text)
        }
        for index in sources.indices { sources[index].attributes = sources[index].attributes.map(redactingSecrets) }
        let encoder = JSONEncoder()
        encoder.outputFormatting = [.sortedKeys, .withoutEscapingSlashes]
        return (try? encoder.encode(sources)).map { String(decoding: $0, as: UTF8.self) } ?? mask
    }
}

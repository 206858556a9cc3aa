internal import Foundation
internal import GoFormats

/// Removes passwords and tokens from a build's options.
///
/// History records outlive their builds, and every client can read them.
package enum SecretRedaction {
    /// Replaces a secret.
    package static let mask: String = URLCredentials.mask
    private static let secretWords = ["secret", "token", "passw", "credential", "access_key", "accesskey"]

    package static func redactingSecrets(_ attributes: [String: String]) -> [String: String] {
        var kept = attributes
        for (name, value) in attributes {
            if isSecret(name), !value.isEmpty {
                kept[name] = mask
            } else if name == "cache-imports" || name == "cache-from" {
                kept[name] = cacheOptions(value)
            } else if name.lowercased().hasSuffix("_proxy"), !value.contains("://") {
                kept[name] = String(URLCredentials.masked(in: "://" + value).dropFirst("://".count))
            } else {
                kept[name] = URLCredentials.masked(in: value)
            }
        }
        return kept
    }

    package static func isSecret(_ name: String) -> Bool {
        let name = name.lowercased()
        return secretWords.contains { name.contains($0) }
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
            return URLCredentials.masked(in: text)
        }
        for index in sources.indices { sources[index].attributes = sources[index].attributes.map(redactingSecrets) }
        let encoder = JSONEncoder()
        encoder.outputFormatting = [.sortedKeys, .withoutEscapingSlashes]
        return (try? encoder.encode(sources)).map { String(decoding: $0, as: UTF8.self) } ?? mask
    }
}

internal import Foundation

/// Parses the file name of a `Content-Disposition` header (RFC 6266).
enum ContentDisposition {
    /// Returns the parameter `filename*`, else `filename`, else nil.
    static func filename(_ header: String) -> String? {
        var parameters: [String: String] = [:]
        var rest = header.drop { $0 != ";" }
        while rest.popFirst() != nil {
            let name = rest.prefix { $0 != "=" && $0 != ";" }
            rest = rest.dropFirst(name.count)
            guard rest.first == "=" else { continue }
            rest.removeFirst()
            parameters[name.trimmingCharacters(in: .whitespaces).lowercased()] = value(&rest)
            rest = rest.drop { $0 != ";" }
        }
        return parameters["filename*"].flatMap(decoded) ?? parameters["filename"]
    }

    /// Consumes a token or a quoted string.
    private static func value(_ rest: inout Substring) -> String {
        rest = rest.drop { $0 == " " || $0 == "\t" }
        guard rest.first == "\"" else {
            let word = rest.prefix { $0 != ";" }
            rest = rest.dropFirst(word.count)
            return word.trimmingCharacters(in: .whitespaces)
        }
        rest.removeFirst()
        var value = ""
        while let character = rest.popFirst(), character != "\"" {
            // Some servers send `C:\file` with a literal backslash.
            let isEscape = character == "\\" && (rest.first == "\"" || rest.first == "\\")
            value.append(isEscape ? rest.removeFirst() : character)
        }
        return value
    }

    /// Decodes a value such as `UTF-8'en'na%C3%AFve` (RFC 8187 §3.2); returns nil for other character sets.
    private static func decoded(_ text: String) -> String? {
        let parts = text.split(separator: "'", maxSplits: 2, omittingEmptySubsequences: false)
        guard parts.count == 3, ["utf-8", "us-ascii"].contains(parts[0].lowercased()) else { return nil }
        return String(parts[2]).removingPercentEncoding
    }
}

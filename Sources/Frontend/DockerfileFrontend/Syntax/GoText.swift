internal import GoFormats

/// Go's string formatting and BuildKit's suggestions, for messages and image history that must match BuildKit's.
enum GoText {
    /// Go's `%q` of a string.
    static func quoted(_ text: String) -> String {
        var result = "\""
        for scalar in text.unicodeScalars {
            switch scalar {
            case "\"": result += "\\\""
            case "\\": result += "\\\\"
            case "\n": result += "\\n"
            case "\t": result += "\\t"
            case "\r": result += "\\r"
            case "\u{7}": result += "\\a"
            case "\u{8}": result += "\\b"
            case "\u{c}": result += "\\f"
            case "\u{b}": result += "\\v"
            default:
                if scalar.value < 0x20 || scalar.value == 0x7F {
                    result += "\\x" + String(scalar.value, width: 2, radix: 16)
                } else {
                    result.unicodeScalars.append(scalar)
                }
            }
        }
        return result + "\""
    }

    /// Go's `%q` of a list of strings: `["a" "b"]`.
    static func quoted(_ texts: [String]) -> String {
        "[" + texts.map { quoted($0) }.joined(separator: " ") + "]"
    }

    /// Go's `%v` of a list of strings: `[a b]`.
    static func listed(_ texts: [String]) -> String { "[" + texts.joined(separator: " ") + "]" }

    /// Returns the candidate that `word` is probably a typo of; nil if there is none or `word` is a candidate itself.
    ///
    /// With `ignoresCase`, the suggestion has the case of `word`.
    static func suggestion(for word: String, among candidates: [String], ignoresCase: Bool = false) -> String? {
        let wanted = ignoresCase ? word.lowercased() : word
        // As in BuildKit, allow at most two edits.
        var distanceMin = 3
        var best: String?
        for candidate in candidates {
            let name = ignoresCase ? candidate.lowercased() : candidate
            guard name != wanted else { return nil }
            let distance = EditDistance.between(Array(wanted.utf8.prefix(128)), Array(name.utf8.prefix(128)))
            if distance < distanceMin {
                best = name
                distanceMin = distance
            }
        }
        return ignoresCase && word == word.uppercased() ? best?.uppercased() : best
    }

    /// Returns ` (did you mean X?)`, or the empty string.
    static func hint(for word: String, among candidates: [String], ignoresCase: Bool = false) -> String {
        suggestion(for: word, among: candidates, ignoresCase: ignoresCase).map { " (did you mean \($0)?)" } ?? ""
    }
}

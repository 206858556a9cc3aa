extension WordExpander {
    /// At a `$`.
    mutating func dollar() throws(DockerfileError) -> String.UnicodeScalarView {
        position += 1
        if current == "{" {
            position += 1
            return try braced()
        }
        let name = readName()
        guard !name.isEmpty else { return "$".unicodeScalars }
        return (find(name) ?? (options.keepsUnknown ? "$" + name : "")).unicodeScalars
    }

    private mutating func find(_ name: String) -> String? {
        guard let value = lookUp(name) else {
            unknown.append(name)
            return nil
        }
        used.append(name)
        return value
    }

    /// A name of letters, digits and `_`, a number, or one of the shell's special parameters; empty when there is none.
    private mutating func readName() -> String {
        guard let first = current else { return "" }
        if "@*#?-$!".unicodeScalars.contains(first) {
            position += 1
            return String(first)
        }
        let isNumber = first.properties.generalCategory == .decimalNumber
        let start = position
        while let scalar = current {
            let isDigit = scalar.properties.generalCategory == .decimalNumber
            guard isDigit || (!isNumber && (scalar == "_" || Self.isLetter(scalar))) else { break }
            position += 1
        }
        return String(String.UnicodeScalarView(scalars[start..<position]))
    }

    private static func isLetter(_ scalar: Unicode.Scalar) -> Bool {
        switch scalar.properties.generalCategory {
        case .uppercaseLetter, .lowercaseLetter, .titlecaseLetter, .modifierLetter, .otherLetter: true
        default: false
        }
    }

    /// After `${`.
    private mutating func braced() throws(DockerfileError) -> String.UnicodeScalarView {
        guard let first = current else { throw fault("syntax error: missing '}'") }
        guard !"{}:".unicodeScalars.contains(first) else { throw fault("syntax error: bad substitution") }
        let name = readName()
        guard let next = current else { throw fault("syntax error: missing '}'") }
        position += 1
        switch next {
        case "}": return (find(name) ?? (options.keepsUnknown ? "${" + name + "}" : "")).unicodeScalars
        case ":":
            guard let modifier = current else { throw fault("syntax error: missing '}'") }
            position += 1
            return try modified(name, modifier, treatsEmptyAsUnset: true)
        case "+", "-", "?", "#", "%": return try modified(name, next, treatsEmptyAsUnset: false)
        case "/": return try replaced(name)
        default: throw fault("unsupported modifier (\(next)) in substitution")
        }
    }

    /// Expands up to `stop`; the end of the text is a fault that `missing` names.
    private mutating func part(
        until stop: Unicode.Scalar, keepsEscapes: Bool, missing: String
    ) throws(DockerfileError) -> String {
        do { return String(try run(until: stop, keepsEscapes: keepsEscapes)) } catch {
            throw current == nil ? fault("syntax error: missing \(missing)") : error
        }
    }

    private mutating func modified(
        _ name: String, _ modifier: Unicode.Scalar, treatsEmptyAsUnset: Bool
    ) throws(DockerfileError) -> String.UnicodeScalarView {
        let mark = (treatsEmptyAsUnset ? ":" : "") + String(modifier)
        let trims = modifier == "#" || modifier == "%"
        guard trims ? !treatsEmptyAsUnset : "+-?".unicodeScalars.contains(modifier) else {
            throw fault("unsupported modifier (\(mark)) in substitution")
        }
        let word = try part(until: "}", keepsEscapes: trims, missing: "'}'")
        let value = find(name)
        if value == nil, options.keepsUnknown { return "${\(name)\(mark)\(word)}".unicodeScalars }
        let isSet = value.map { !(treatsEmptyAsUnset && $0.isEmpty) } ?? false
        switch modifier {
        case "-": return (isSet ? value ?? "" : word).unicodeScalars
        case "+": return (isSet ? word : "").unicodeScalars
        case "?":
            guard !isSet else { return (value ?? "").unicodeScalars }
            let reason = value == nil ? "is not allowed to be unset" : "is not allowed to be empty"
            throw fault("\(name): \(word.isEmpty ? reason : word)")
        default:
            // Doubled, the mark asks for the longest match.
            let isLongest = word.unicodeScalars.first == modifier
            let pattern = try GlobMatcher(isLongest ? String(word.unicodeScalars.dropFirst()) : word)
            return try trimmed(value ?? "", pattern, isPrefix: modifier == "#", isLongest: isLongest).unicodeScalars
        }
    }

    private mutating func ends(
        _ pattern: GlobMatcher, _ text: [Unicode.Scalar], from start: Int
    ) throws(DockerfileError) -> [Int] {
        guard let ends = pattern.ends(in: text, from: start, steps: &steps) else {
            throw fault("a pattern takes too long to match")
        }
        return ends
    }

    private mutating func trimmed(
        _ value: String, _ pattern: GlobMatcher, isPrefix: Bool, isLongest: Bool
    ) throws(DockerfileError) -> String {
        let text = Array(value.unicodeScalars)
        if isPrefix {
            let found = try ends(pattern, text, from: 0)
            guard let end = isLongest ? found.last : found.first else { return value }
            return String(String.UnicodeScalarView(text[end...]))
        }
        let starts = isLongest ? Array(0...text.count) : Array((0...text.count).reversed())
        for start in starts where try ends(pattern, text, from: start).last == text.count {
            return String(String.UnicodeScalarView(text[..<start]))
        }
        return value
    }

    /// After `${name/`: the pattern up to `/`, its replacement up to `}`; both keep their backslashes.
    private mutating func replaced(_ name: String) throws(DockerfileError) -> String.UnicodeScalarView {
        let replacesAll = current == "/"
        if replacesAll { position += 1 }
        let pattern = try part(until: "/", keepsEscapes: true, missing: "'/' in ${}")
        let replacement = try part(until: "}", keepsEscapes: true, missing: "'}'").unicodeScalars
        let found = find(name)
        if found == nil, options.keepsUnknown {
            return "${\(name)/\(replacesAll ? "/" : "")\(pattern)/\(replacement)}".unicodeScalars
        }
        let matcher = try GlobMatcher(pattern)
        let text = Array((found ?? "").unicodeScalars)
        var result = String.UnicodeScalarView()
        var produced = 0
        var copied = 0
        var start = 0
        while start <= text.count {
            guard let end = try ends(matcher, text, from: start).last else {
                start += 1
                continue
            }
            result.append(contentsOf: text[copied..<start])
            // Nothing matches directly after a match: `${a//*/x}` is one x.
            if end > copied || start == 0 {
                result.append(contentsOf: replacement)
                produced += replacement.count
                try checkCount(produced)
            }
            copied = end
            start = max(end, start + 1)
            if !replacesAll { break }
        }
        result.append(contentsOf: text[copied...])
        return result
    }
}

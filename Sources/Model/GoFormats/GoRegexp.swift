internal import CRE2

/// A regular expression with the syntax and semantics of Go's `regexp` package, run by RE2.
///
/// Patterns come from clients, so matching takes linear time and memory is bounded.
/// The type is `Sendable` because RE2 allows concurrent matches and nothing changes after `init`.
package final class GoRegexp: @unchecked Sendable, Hashable {
    private static let patternBytesMax = 10_000
    /// Limits the compiled program and its DFA cache together.
    ///
    /// `(a{1000}){1000}` is too large.
    package static let memoryBytesMax: Int64 = 512 << 10
    /// RE2 stores the offsets of all groups for every active state, outside `memoryBytesMax`.
    private static let groupsMax: Int32 = 256
    /// A template can multiply its input, and source policies apply templates repeatedly.
    private static let resultBytesMax = 1 << 20

    package let pattern: String
    private let compiled: OpaquePointer

    /// Compiles a pattern; `memoryBytes` can only lower `memoryBytesMax`.
    package init(_ pattern: String, memoryBytes: Int64 = memoryBytesMax) throws(RegexpError) {
        self.compiled = try Self.compile(pattern, memoryBytes: min(memoryBytes, Self.memoryBytesMax))
        self.pattern = pattern
    }

    deinit { cre2_free(compiled) }

    package static func == (left: GoRegexp, right: GoRegexp) -> Bool { left.pattern == right.pattern }
    package func hash(into hasher: inout Hasher) { hasher.combine(pattern) }

    private static func compile(_ pattern: String, memoryBytes: Int64) throws(RegexpError) -> OpaquePointer {
        guard pattern.utf8.count <= patternBytesMax else { throw .syntax("expression too large") }
        let translated = try translate(pattern)
        let compiled = cre2_compile(translated, translated.utf8.count, memoryBytes)
        let reason = cre2_error(compiled).map { String(cString: $0) }
        guard reason == nil, cre2_group_count(compiled) <= groupsMax else {
            cre2_free(compiled)
            throw .syntax(reason ?? "more than \(groupsMax) capture groups")
        }
        return compiled
    }

    /// Bridges the two differences in syntax: Debian 12's RE2 lacks `(?<name>…)`, and Go lacks `\C`.
    private static func translate(_ pattern: String) throws(RegexpError) -> String {
        var rest = Array(pattern.utf8)[...]
        var result: [UInt8] = []
        func copy(_ count: Int) {
            result += rest.prefix(count)
            rest = rest.dropFirst(count)
        }
        func take(_ text: String) -> Bool {
            guard rest.starts(with: text.utf8) else { return false }
            copy(text.utf8.count)
            return true
        }
        var isInClass = false
        while !rest.isEmpty {
            if take(#"\C"#) {
                throw .syntax(#"invalid escape sequence: \C"#)
            } else if take(#"\Q"#) {
                while !rest.isEmpty, !take(#"\E"#) { copy(1) }
            } else if take(#"\"#) {
                copy(1)
            } else if !isInClass, take("[") {
                // A bracket at the start of a class is a literal.
                _ = take("^]") || take("]")
                isInClass = true
            } else if isInClass, take("[:") {
                if let end = rest.firstRange(of: ":]".utf8) { copy(end.upperBound - rest.startIndex) }
            } else if take("]") {
                isInClass = false
            } else if !isInClass, take("(?") {
                if rest.first == UInt8(ascii: "<") { result.append(UInt8(ascii: "P")) }
            } else {
                copy(1)
            }
        }
        return String(decoding: result, as: UTF8.self)
    }

    /// Escapes all metacharacters, like `regexp.QuoteMeta`.
    package static func quote(_ text: some StringProtocol) -> String {
        text.unicodeScalars.map { #"\.+*?()|[]{}^$"#.unicodeScalars.contains($0) ? "\\\($0)" : "\($0)" }.joined()
    }

    // MARK: Matching

    /// Returns whether the pattern matches anywhere in the text.
    package func matches(_ text: String) -> Bool { find(in: Array(text.utf8), from: 0, groups: 0) != nil }

    /// Returns the start and end offsets of the first match and of `groups` capture groups.
    private func find(in text: [UInt8], from start: Int, groups: Int32) -> [Int]? {
        var offsets = [Int](repeating: -1, count: 2 * (Int(groups) + 1))
        var start = start
        while start <= text.count, cre2_find(compiled, text, text.count, start, &offsets, groups + 1) {
            // RE2 can find an empty match between the bytes of one character. Go cannot.
            guard offsets[0] < text.count, UTF8.isContinuation(text[offsets[0]]) else { return offsets }
            start = offsets[0] + 1
        }
        return nil
    }

    /// Replaces every match with the template, like `ReplaceAllString`.
    ///
    /// `$1`, `${1}` and `${name}` refer to groups.
    package func replacingAll(in string: String, with template: String) throws(RegexpError) -> String {
        let text = Array(string.utf8)
        var result: [UInt8] = []
        var (searched, copied) = (0, 0)
        while let match = find(in: text, from: searched, groups: cre2_group_count(compiled)) {
            result += text[copied..<match[0]]
            // Go skips an empty match directly after another match.
            if match[1] > copied || match[0] == 0 { try expand(template, match, text, into: &result) }
            copied = match[1]
            searched = max(searched + 1, match[1])
        }
        return String(decoding: result + text[copied...], as: UTF8.self)
    }

    /// Expands the template for the first match, like `ExpandString`.
    ///
    /// Returns nil if there is no match.
    package func expanding(_ template: String, for string: String) throws(RegexpError) -> String? {
        let text = Array(string.utf8)
        guard let match = find(in: text, from: 0, groups: cre2_group_count(compiled)) else { return nil }
        var result: [UInt8] = []
        try expand(template, match, text, into: &result)
        return String(decoding: result, as: UTF8.self)
    }

    private func expand(
        _ template: String, _ match: [Int], _ text: [UInt8], into result: inout [UInt8]
    ) throws(RegexpError) {
        var rest = Substring(template).unicodeScalars
        while let scalar = rest.popFirst() {
            if scalar == "$", let name = Self.takeGroupName(&rest) {
                // Go reads a number with leading zeros as a name.
                let number = name.hasPrefix("0") && name != "0" ? nil : Int(name)
                let group = number ?? Int(cre2_group_number(compiled, name))
                if (0..<match.count / 2).contains(group), match[2 * group] >= 0 {
                    result += text[match[2 * group]..<match[2 * group + 1]]
                }
            } else {
                result += scalar.utf8
                if scalar == "$", rest.first == "$" { rest.removeFirst() }
            }
            guard result.count <= Self.resultBytesMax else { throw .resultTooLarge(bytesMax: Self.resultBytesMax) }
        }
    }

    /// Removes `name` or `{name}` from the start of a template.
    private static func takeGroupName(_ rest: inout Substring.UnicodeScalarView) -> String? {
        let hasBraces = rest.first == "{"
        let name = rest.dropFirst(hasBraces ? 1 : 0).prefix {
            $0 == "_" || $0.properties.isAlphabetic || $0.properties.numericType == .decimal
        }
        let after = rest[name.endIndex...]
        guard !name.isEmpty, !hasBraces || after.first == "}" else { return nil }
        rest = after.dropFirst(hasBraces ? 1 : 0)
        return String(name)
    }
}

/// An invalid regular expression, or a replacement that exceeds its limit.
package enum RegexpError: Error, Hashable, CustomStringConvertible {
    case syntax(String)
    case resultTooLarge(bytesMax: Int)

    package var description: String {
        switch self {
        case .syntax(let reason): "error parsing regexp: \(reason)"
        case .resultTooLarge(let bytesMax): "regexp replacement is longer than \(bytesMax) bytes"
        }
    }
}

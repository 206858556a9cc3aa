internal import GoFormats

/// The enabled lint rules, and whether violations fail the build.
struct LintConfiguration: Hashable, Sendable {
    private var skipsAll = false
    private var skipped: Set<String> = []
    private var hasAllExperimental = false
    private var experimental: Set<String> = []
    private(set) var isError = false

    /// Parses `skip=A,B;experimental=C;error=true` from the `check` directive or the build argument that overrides it.
    init(_ text: String) throws(DockerfileError) {
        guard !text.trimmed.isEmpty else { return }
        // Only three options exist, so any further text makes the third one invalid.
        for part in text.trimmed.split(separator: ";", maxSplits: 2, omittingEmptySubsequences: false) {
            let (key, written) = part.cut(at: "=")
            guard let written else { throw Self.failure("invalid check option \(GoText.quoted(String(part)))") }
            let value = String(written.trimmed)
            let names = value.split(separator: ",", omittingEmptySubsequences: false).map { String($0.trimmed) }
            switch key.trimmed {
            case "skip": if value == "all" { skipsAll = true } else { skipped = Set(names) }
            case "experimental": if value == "all" { hasAllExperimental = true } else { experimental = Set(names) }
            case "error":
                guard let flag = GoBool.parse(value) else {
                    throw Self.failure(
                        "failed to parse check option \(GoText.quoted(String(part))): \(value) is not a boolean")
                }
                isError = flag
            default: throw Self.failure("invalid check option \(GoText.quoted(String(key.trimmed)))")
            }
        }
    }

    private static func failure(_ message: String) -> DockerfileError { DockerfileError(.syntax, message) }

    /// Adds the options of the first `check=…` comment above an instruction.
    ///
    /// An invalid comment is ignored.
    func merged(with comments: [String]) -> LintConfiguration {
        for comment in comments {
            let (key, value) = comment.cut(at: "=")
            guard let value, key.trimmed.lowercased() == "check" else { continue }
            // Text after a space is an explanation.
            let options = value.trimmed.prefix { $0 != " " }
            guard let other = try? LintConfiguration(String(options)) else { return self }
            var result = self
            result.skipsAll = skipsAll || other.skipsAll
            result.skipped.formUnion(other.skipped)
            result.hasAllExperimental = hasAllExperimental || other.hasAllExperimental
            result.experimental.formUnion(other.experimental)
            return result
        }
        return self
    }

    func allows(_ rule: LintRule) -> Bool {
        guard !rule.isExperimental else { return hasAllExperimental || experimental.contains(rule.rawValue) }
        return !skipsAll && !skipped.contains(rule.rawValue)
    }
}

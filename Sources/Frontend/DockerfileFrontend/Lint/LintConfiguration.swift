internal import GoFormats

/// Which lint rules count, and whether their violations fail the build.
struct LintConfiguration: Hashable, Sendable {
    private var skipsAll = false
    private var skipped: Set<String> = []
    private var hasAllExperimental = false
    private var experimental: Set<String> = []
    private(set) var isError = false

    /// Reads `skip=A,B;experimental=C;error=true`: the `check` directive or the build argument that replaces it.
    init(_ text: String) throws(DockerfileError) {
        guard !text.trimmed.isEmpty else { return }
        // More than three options are a fault of the third: there are only three.
        for part in text.trimmed.split(separator: ";", maxSplits: 2, omittingEmptySubsequences: false) {
            let pieces = part.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false)
            guard pieces.count == 2 else { throw Self.failure("invalid check option \(GoText.quoted(String(part)))") }
            let value = String(pieces[1].trimmed)
            let names = value.split(separator: ",", omittingEmptySubsequences: false).map { String($0.trimmed) }
            switch pieces[0].trimmed {
            case "skip": if value == "all" { skipsAll = true } else { skipped = Set(names) }
            case "experimental": if value == "all" { hasAllExperimental = true } else { experimental = Set(names) }
            case "error":
                guard let flag = GoBool.parse(value) else {
                    throw Self.failure(
                        "failed to parse check option \(GoText.quoted(String(part))): \(value) is not a boolean")
                }
                isError = flag
            default: throw Self.failure("invalid check option \(GoText.quoted(String(pieces[0].trimmed)))")
            }
        }
    }

    private static func failure(_ message: String) -> DockerfileError { DockerfileError(.syntax, message) }

    /// With what the first `check=…` among the comments above an instruction adds; a broken one adds nothing.
    func merged(with comments: [String]) -> LintConfiguration {
        for comment in comments {
            let parts = comment.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false)
            guard parts.count == 2, parts[0].trimmed.lowercased() == "check" else { continue }
            // What follows a blank explains the exception.
            let options = parts[1].trimmed.prefix { $0 != " " }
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

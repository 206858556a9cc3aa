internal import GoFormats
internal import LLB
internal import PathPatterns

/// The main build context.
///
/// It records the paths that steps read, so that the client sends only those.
struct BuildContext {
    /// Nil when the context is an empty graph.
    let edge: DefinitionBuilder.Edge?
    /// Whether it is a directory on the client.
    let isLocal: Bool
    /// Patterns of the ignore file.
    let excludes: [String]
    /// The error from reading the ignore file; thrown only when a step reads from the context.
    let failure: DockerfileError?
    var usedPaths: Set<String> = []

    /// Returns the context for a step that reads `path`.
    mutating func edge(reading path: String) throws(DockerfileError) -> DefinitionBuilder.Edge? {
        if let failure { throw failure }
        usedPaths.insert(path)
        return edge
    }

    /// Returns whether the ignore file definitely excludes `path`.
    ///
    /// An excluded directory still has files if a `!` pattern may match below it.
    func ignores(_ path: String) -> Bool {
        guard isLocal, let patterns = try? PatternMatcher(excludes: excludes) else { return false }
        guard path != ".", path != "/" else {
            return !patterns.hasNegations && excludes.contains(where: ["*", "**", "**/*"].contains)
        }
        if patterns.hasNegations, GoPattern.hasWildcards(path) || patterns.mayNegateBelow(path) { return false }
        return !GoPath.isAbsolute(path) && patterns.matches(path)
    }
}

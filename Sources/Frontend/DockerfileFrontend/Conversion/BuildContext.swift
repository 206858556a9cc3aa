internal import LLB
internal import PathPatterns

/// The build context as steps see it; notes the paths that they read, as only those are sent by a client.
struct BuildContext {
    /// Nil when the context is an empty graph.
    let edge: DefinitionBuilder.Edge?
    /// Whether it is a directory of the client.
    let isLocal: Bool
    /// Patterns of the ignore file.
    let excludes: [String]
    /// Why the ignore file can't be read; matters only when something is read of the context.
    let failure: DockerfileError?
    var usedPaths: Set<String> = []

    /// The tree for a step that reads `path` of it.
    mutating func edge(reading path: String) throws(DockerfileError) -> DefinitionBuilder.Edge? {
        if let failure { throw failure }
        usedPaths.insert(path)
        return edge
    }

    /// Whether the ignore file surely keeps `path` out of the context.
    ///
    /// Not where `!` lines take something back: below an excluded directory there may be files.
    func ignores(_ path: String) -> Bool {
        guard isLocal, let patterns = try? PatternMatcher(excludes), !patterns.hasNegations else { return false }
        guard path != ".", path != "/" else { return excludes.contains(where: ["*", "**", "**/*"].contains) }
        return !path.hasPrefix("/") && patterns.matches(path)
    }
}

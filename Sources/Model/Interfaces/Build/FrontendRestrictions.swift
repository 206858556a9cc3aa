internal import OCI

/// The frontends that a node's clients may use, as the `[frontend]` tables of `buildkitd.toml` restrict them.
package struct FrontendRestrictions: Sendable, Hashable {
    /// Whether the built-in frontend `dockerfile.v0` may be used.
    package var allowsDockerfile = true
    /// Whether frontend images (`gateway.v0`, `# syntax=`) may be used.
    package var allowsImages = true
    /// Full names of the only repositories that frontend images may come from; empty allows all.
    package var repositories: Set<String> = []

    /// No restrictions.
    package init() {}

    /// Returns the reason why a frontend image may not be used; nil if it may.
    package func refusal(ofImage image: String) -> String? {
        guard allowsImages else {
            return "the frontend image \(image) cannot be used: frontend.\"gateway.v0\" is disabled on this node"
        }
        guard !repositories.isEmpty, !repositories.contains((try? Reference(parsing: image))?.name ?? "") else {
            return nil
        }
        return "'\(image)' is not an allowed gateway source; the node's allowedRepositories are "
            + repositories.sorted().joined(separator: ", ")
    }
}

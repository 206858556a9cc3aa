package import ClusterModel
package import OCI

/// The digests of the files that the vertices of a build read, as far as the solver needed them.
package struct ContentsRead: Sendable {
    /// By vertex, then by input.
    package private(set) var digests: [Digest: [Int: Digest]] = [:]

    /// Empty for a build that the solver does not hold.
    package init(by build: BuildID, in solver: Solver) {
        for id in solver.held[build] ?? [] {
            if let found = solver.live[id]?.contentDigests, !found.isEmpty { digests[id.digest] = found }
        }
    }
}

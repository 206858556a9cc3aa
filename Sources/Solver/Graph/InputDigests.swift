package import ClusterModel
package import OCI

/// The content digests that the solver computed for the inputs of a build's vertices.
package struct InputDigests: Sendable {
    /// By vertex, then by input.
    package private(set) var digests: [Digest: [Int: Digest]] = [:]

    /// Collects the digests; there are none if the solver does not hold the build.
    package init(by build: BuildID, in solver: Solver) {
        for id in solver.verticesByBuild[build] ?? [] {
            if let found = solver.live[id]?.contentDigests, !found.isEmpty { digests[id.digest] = found }
        }
    }
}

package import OCI

extension Solver {
    /// The digests of what each vertex of a build reads of its inputs, by input, as far as they were needed.
    package func contentDigests(for build: BuildID) -> [Digest: [Int: Digest]] {
        var digests: [Digest: [Int: Digest]] = [:]
        for id in held[build] ?? [] {
            if let found = live[id]?.contentDigests, !found.isEmpty { digests[id.digest] = found }
        }
        return digests
    }
}

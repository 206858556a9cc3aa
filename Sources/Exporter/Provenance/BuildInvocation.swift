package import ClusterModel
package import OCI

/// The details of one build invocation that a predicate records.
package struct BuildInvocation: Sendable {
    /// The node that provided a step's result.
    package struct StepPlacement: Sendable, Hashable {
        /// The node's name.
        package var node: String
        /// Whether the node ran the step for this build, ran it for another build, or had it cached.
        package var outcome: String

        package init(node: String, outcome: String) {
            self.node = node
            self.outcome = outcome
        }
    }

    package var id: String
    /// The verified name of the client; empty if it was not authenticated.
    package var client = ""
    package var scope = CacheScope.root
    /// Nanoseconds since 1970.
    package var started: Int64
    package var finished: Int64
    /// The coordinator's platform.
    package var platform: Platform
    /// Version of the built-in Dockerfile frontend.
    package var dockerfileVersion: String
    package var customFields = CustomProvenanceFields()
    /// The BuildKit compatibility version whose defaults the build used.
    package var compatibilityVersion: Int?
    /// The known placements by vertex digest.
    package var placements: [Digest: StepPlacement] = [:]
    /// The usage of the steps that ran, by vertex digest, with the time of their end in nanoseconds since 1970.
    package var usages: [Digest: (usage: StepUsage, ended: Int64)] = [:]
    /// The outputs of each vertex; nil for an output that does not exist.
    package var outputs: [Digest: [LayerChain?]] = [:]

    package init(id: String, started: Int64, finished: Int64, platform: Platform, dockerfileVersion: String) {
        self.id = id
        self.started = started
        self.finished = finished
        self.platform = platform
        self.dockerfileVersion = dockerfileVersion
    }
}

package import OCI

/// What a predicate tells of the run itself.
package struct BuildInvocation: Sendable {
    /// Who answered for a step.
    package struct StepPlacement: Sendable, Hashable {
        /// The node's name.
        package var node: String
        /// Whether it ran the step for this build, ran it for another one, or had its result.
        package var outcome: String

        package init(node: String, outcome: String) {
            self.node = node
            self.outcome = outcome
        }
    }

    package struct Layer: Sendable, Hashable {
        /// Its name in the cluster.
        package var name: Digest
        /// The compressed blob that it came from or was exported as; nil while there is none.
        package var blob: Descriptor?

        package init(name: Digest, blob: Descriptor?) {
            self.name = name
            self.blob = blob
        }
    }

    package var id: String
    /// Nanoseconds since 1970.
    package var started: Int64
    package var finished: Int64
    /// Of the home node.
    package var platform: Platform
    /// Version of the built-in Dockerfile frontend.
    package var dockerfileVersion: String
    package var customFields = CustomProvenanceFields()
    /// Whose defaults the build used.
    package var compatibilityVersion: Int?
    /// By vertex, as far as it is known.
    package var placements: [Digest: StepPlacement] = [:]
    /// The layers of each vertex's outputs, lowest first; nil where it has no such output.
    package var outputs: [Digest: [[Layer]?]] = [:]

    package init(id: String, started: Int64, finished: Int64, platform: Platform, dockerfileVersion: String) {
        self.id = id
        self.started = started
        self.finished = finished
        self.platform = platform
        self.dockerfileVersion = dockerfileVersion
    }
}

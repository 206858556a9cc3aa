/// What a build would do, as `peerbuild build --dry-run --format json` prints it.
package struct DryRunReport: Sendable, Hashable, Codable {
    /// The request header that turns a `Solve` into a dry run, whatever its value.
    package static let header = "peerbuild-dry-run"
    /// The key of the report's JSON in the exporter response.
    package static let key = "peerbuild.dry-run"

    package enum Status: String, Sendable, Codable {
        case cached
        /// A source that the coordinator reads in every build.
        case read
        /// No node has its result, but the results that are made from it are cached.
        case notNeeded = "not-needed"
        case wouldRun = "would-run"
        /// Its key, or the need for its result, depends on files that no node has yet.
        case mayRun = "may-run"
    }

    /// One reason why a step would or may run, with the fields of `peerbuild why`.
    package struct Reason: Sendable, Hashable, Codable {
        package var kind: String
        package var subject: String
        package var text: String
        /// The name of the earlier step that changed; empty if the step itself changed.
        package var origin: String

        package init(kind: String, subject: String = "", text: String, origin: String = "") {
            self.kind = kind
            self.subject = subject
            self.text = text
            self.origin = origin
        }
    }

    package struct Step: Sendable, Hashable, Codable {
        /// The vertex digest.
        package var digest: String
        package var name: String
        package var status: Status
        /// The nodes that are known to hold a cached result.
        package var nodes: [String] = []
        /// The remote cache from which a cached result would be loaded.
        package var remoteCache: String?
        package var reasons: [Reason] = []

        package init(digest: String, name: String, status: Status) {
            self.digest = digest
            self.name = name
            self.status = status
        }
    }

    /// False only if the caches have everything that the build needs.
    package var wouldRun: Bool
    /// False if steps are missing, because the frontend needs something to run before it can list them.
    package var complete: Bool
    /// In topological order.
    package var steps: [Step]

    package init(wouldRun: Bool, complete: Bool, steps: [Step]) {
        self.wouldRun = wouldRun
        self.complete = complete
        self.steps = steps
    }
}

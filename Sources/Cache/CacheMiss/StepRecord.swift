/// All that counted for the cache key of one step of a build, in a form that can be compared with another build's.
///
/// Values are kept as fingerprints: neither variables nor commands nor contents of files are in it.
package struct StepRecord: Sendable, Hashable {
    /// What became of a step.
    package enum Outcome: String, Sendable {
        case ran, cached, failed
        /// Another build ran it at the same time.
        case shared
        /// A source that the home node reads in each build.
        case read
        /// The build ended before the step did.
        case unfinished

        var hasResult: Bool { self != .failed && self != .unfinished }
    }

    /// One thing that a step's operation says.
    struct Fact: Sendable, Hashable {
        var kind: CacheMissReason.Kind
        /// Unique among the facts of its kind, such as the name of a variable.
        var subject: String
        var fingerprint: String
        /// The value, if it is of a kind that is never secret; else empty.
        var displayValue: String
    }

    /// One tree that a step takes.
    package struct Input: Sendable, Hashable {
        /// What the step does with it; equal in builds that number their inputs differently.
        var role = ""
        /// Place of the step that makes it, which is an earlier one.
        package var step: Int
        /// Whether only the files that are read count, not the way in which they were made.
        package var isContent = false
        /// Fingerprint of those files; empty when the build did not need it.
        package var content = ""
        /// Place of their listing in the build's record.
        package var listing: Int?

        /// An input that counts by the cache key of its step.
        package init(step: Int) { self.step = step }
    }

    /// Of the vertex.
    package var digest = ""
    /// As clients show it.
    package var name = ""
    /// Fingerprint of the cache key; empty when the build ended before it was known.
    package var key = ""
    package var outcome = Outcome.unfinished
    /// The node that ran it or had its result; empty when that is not known.
    package var node = ""
    var ignoresCache = false
    /// `exec`, `file`, `image`, `local` and so on.
    var kind = ""
    /// Of the whole operation, for what no fact names.
    var operation = ""
    var facts: [Fact] = []
    var inputs: [Input] = []

    /// The parts of a name such as `[linux/arm64 build 2/5] RUN make`: `linux/arm64 build`, `RUN` and `RUN make`.
    var title: (stage: String, verb: String, text: String) {
        guard name.hasPrefix("["), let end = name.firstIndex(of: "]") else { return ("", kind, name) }
        let words = name[..<end].dropFirst().split(separator: " ")
        let stage = words.filter { !$0.allSatisfy { $0.isNumber || $0 == "/" } }.joined(separator: " ")
        let text = name[end...].dropFirst().drop { $0 == " " }
        // The first stage without a name gets its number only when a second one is added.
        return (stage == "stage-0" ? "" : stage, kind + " " + text.prefix { $0 != " " }, String(text))
    }
}

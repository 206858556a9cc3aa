/// Everything that went into the cache key of one step, in a form that can be compared between builds.
///
/// Variables, commands and file contents are stored only as fingerprints.
package struct StepRecord: Sendable, Hashable {
    /// The way in which a step ended.
    package enum Outcome: String, Sendable {
        case ran, cached, failed
        /// Another build ran it at the same time.
        case shared
        /// A source that the coordinator reads in every build.
        case read
        /// The build ended before the step did.
        case unfinished

        var hasResult: Bool { self != .failed && self != .unfinished }
    }

    /// The reason why the build has replaced a step's cached result; the raw values are stored.
    package enum Expiry: String, Sendable {
        /// Its cached result was too old.
        case own = "2"
        /// It is built on a step whose cached result was too old.
        case inherited = "3"
        /// A cache mount had lost its writes, or those of a step that it is built on.
        case lostWrites = "4"
    }

    /// One property of a step's operation.
    struct Fact: Sendable, Hashable {
        var kind: CacheMissReason.Kind
        /// The name of the property, such as a variable's name; unique within its kind.
        var subject: String
        var fingerprint: String
        /// The value if its kind is never secret; otherwise empty.
        var displayValue: String
    }

    /// One input snapshot of a step.
    package struct Input: Sendable, Hashable {
        /// The purpose of the input, which stays the same when builds number their inputs differently.
        var role = ""
        /// The index of the earlier step that produces the input.
        package var step: Int
        /// Whether the key depends only on the files that are read, and not on how they were produced.
        package var isContent = false
        /// The fingerprint of those files; empty if the build did not compute it.
        package var content = ""
        /// The index of their listing in `BuildInputs.listings`.
        package var listing: Int?

        /// Creates an input that is identified by the cache key of its step.
        package init(step: Int) { self.step = step }
    }

    /// The vertex digest.
    package var digest = ""
    /// The name that clients display.
    package var name = ""
    /// The fingerprint of the cache key; empty if the build ended before the key was known.
    package var key = ""
    package var outcome = Outcome.unfinished
    /// The node that ran the step or had its result; empty if unknown.
    package var node = ""
    var ignoresCache = false
    package var expiry: Expiry?
    /// `exec`, `file`, `image`, `local` and so on.
    var kind = ""
    /// The fingerprint of the whole operation, which detects changes that no fact covers.
    var operation = ""
    var facts: [Fact] = []
    var inputs: [Input] = []

    /// The parts of a name such as `[linux/arm64 build 2/5] RUN make`: `linux/arm64 build`, `RUN` and `RUN make`.
    var title: (stage: String, verb: String, text: String) {
        guard name.hasPrefix("["), let end = name.firstIndex(of: "]") else { return ("", kind, name) }
        let words = name[..<end].dropFirst().split(separator: " ")
        let stage = words.filter { !$0.allSatisfy { $0.isNumber || $0 == "/" } }.joined(separator: " ")
        let text = name[end...].dropFirst().drop { $0 == " " }
        // An unnamed first stage is labelled `stage-0` only once a second stage is added.
        return (stage == "stage-0" ? "" : stage, kind + " " + text.prefix { $0 != " " }, String(text))
    }
}

/// One reason why a step missed the cache.
package struct CacheMissReason: Sendable, Hashable {
    /// The category of a reason.
    ///
    /// The raw values appear in JSON output.
    package enum Kind: String, Sendable {
        case file, argument, variable, command, image, source, platform, mount, option
        /// An earlier step was added, was removed or produced a different result.
        case step
        case noCache = "no-cache"
        /// Nothing changed, but no node still had the result.
        case collected
        /// Its result, or one that it was built on, was older than the TTL.
        case expired
        case neverBuilt = "never-built"
        /// A placeholder for omitted reasons.
        case more
    }

    package var kind: Kind
    /// The file path, argument name or similar; may be empty.
    package var subject: String
    /// A whole sentence, such as `src/main.c changed`.
    package var text: String
    /// The name of the earlier step that changed; empty if the step itself changed.
    package var origin = ""

    init(_ kind: Kind, _ subject: String = "", _ text: String) {
        self.kind = kind
        self.subject = subject
        self.text = text
    }
}

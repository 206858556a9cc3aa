/// One reason for which a step was not taken from the cache.
package struct CacheMissReason: Sendable, Hashable {
    /// Raw values are what scripts read.
    package enum Kind: String, Sendable {
        case file, argument, variable, command, image, source, platform, mount, option
        /// A step before it is new, gone or has other results.
        case step
        case noCache = "no-cache"
        /// Nothing changed, but no node had the result any more.
        case collected
        case neverBuilt = "never-built"
        /// Stands for reasons that are left out.
        case more
    }

    package var kind: Kind
    /// The path of the file, the name of the argument, and so on; may be empty.
    package var subject: String
    /// A whole sentence, such as `src/main.c changed`.
    package var text: String
    /// The name of the earlier step that has the change; empty when the step itself has it.
    package var origin = ""

    init(_ kind: Kind, _ subject: String = "", _ text: String) {
        self.kind = kind
        self.subject = subject
        self.text = text
    }
}

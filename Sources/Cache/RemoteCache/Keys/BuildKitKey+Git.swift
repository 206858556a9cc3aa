extension BuildKitKey {
    /// The files of a commit that a Git source provides, and their form.
    package struct Checkout: Hashable, Sendable {
        /// The full ref name, or the commit if it was requested by its hash.
        package var ref: String
        /// The object that identifies the result: a commit, or an annotated tag that is part of the result.
        package var object: String
        /// The subdirectory that becomes the root; empty for the whole repository.
        package var directory = ""
        package var keepsGitDirectory = false
        package var skipsSubmodules = false
        package var hasCommitTimes = false
        package var isBundle = false

        package init(ref: String, object: String) {
            self.ref = ref
            self.object = object
        }
    }

    /// Returns the key of a Git source.
    ///
    /// Its content cannot serve as a key, because `.git` differs in every clone.
    package static func git(_ checkout: Checkout) -> BuildKitKey {
        var name = checkout.object
        if checkout.keepsGitDirectory { name += ".git" + (checkout.ref.isEmpty ? "" : "#" + checkout.ref) }
        if !checkout.directory.isEmpty { name += ":" + checkout.directory }
        if checkout.skipsSubmodules { name += "(skip-submodules)" }
        if checkout.hasCommitTimes { name += "(mtime=commit)" }
        if checkout.isBundle { name += "(bundle)" }
        return source(name)
    }
}

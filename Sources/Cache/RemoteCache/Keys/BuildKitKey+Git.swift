extension BuildKitKey {
    /// Which files of a commit a git source gives, and in which form.
    package struct Checkout: Hashable, Sendable {
        /// The whole name of the ref, or the commit that is asked for by its own name.
        package var ref: String
        /// What the ref points at, as far as it counts: a commit, or an annotated tag that is part of the result.
        package var object: String
        /// The directory that becomes the root; empty is the repository's own.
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

    /// The key of a git source, which counts where its content does not: a `.git` never has the same bytes again.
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

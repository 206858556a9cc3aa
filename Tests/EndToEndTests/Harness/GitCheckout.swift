/// Steps that check with this machine's Git whether files keep their inodes and ctimes.
enum GitCheckout {
    private static let listing = "stat -c '%n %i %z' f*"

    /// Makes a checkout and a patch in the stage `git`; the context must have been passed to `addProgram`.
    static func create(_ text: String) -> String {
        """
        FROM base AS git
        COPY git /
        WORKDIR /src
        RUN git init -q --template= && for n in 1 2 3; do echo \(text) $n >f$n; done && git add . \
        && git -c user.name=test -c user.email=test@localhost commit -qm one && echo new >>f1 && git diff >/patch \
        && git checkout -q f1 && touch -d @7 f* && git status -s && \(listing) >/inodes

        """
    }

    /// Fails unless Git finds the checkout unchanged.
    static let commands = "git diff-index --quiet HEAD && git apply --index /patch"
    /// Also compares the inodes and ctimes themselves.
    static let check = "RUN test \"$(\(listing) | sha256sum)\" = \"$(sha256sum </inodes)\" && \(commands)\n"

    static func addProgram(to context: String, in workspace: Workspace) async throws {
        try await workspace.check([
            "sh", "-ec", "mkdir -p $0; cp -L --parents /usr/bin/git $(ldd /usr/bin/git | grep -o '/[^ ]*') $0",
            context + "/git",
        ])
    }
}

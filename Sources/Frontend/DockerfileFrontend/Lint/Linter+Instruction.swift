extension Linter {
    private static let secretWords: Set<String> = [
        "apikey", "auth", "credential", "credentials", "key", "password", "pword", "passwd", "secret", "token",
    ]
    /// Words that say that a name holds no secret after all.
    private static let harmlessWords: Set<String> = ["public", "file", "version"]

    mutating func lintLegacy(_ name: String, _ lines: LineRange) {
        report(
            .legacyKeyValueFormat,
            "\"\(name) key=value\" should be used instead of legacy \"\(name) key value\" format", lines)
    }

    /// `TOKEN`, `GITHUB_TOKEN`, but not `TOKEN_PUBLIC_KEY`, `TOKEN_FILE`, `KEYBOARD`.
    mutating func lintSecret(_ name: String, _ variable: String, _ lines: LineRange) {
        let parts = Set(variable.lowercased().split(separator: "_").map(String.init))
        guard !parts.isDisjoint(with: Self.secretWords), parts.isDisjoint(with: Self.harmlessWords) else { return }
        report(
            .secretsUsedInArgOrEnv,
            "Do not use ARG or ENV instructions for sensitive data (\(name) \(GoText.quoted(variable)))", lines)
    }

    mutating func lintShellForm(_ name: String, _ lines: LineRange) {
        report(
            .jsonArgsRecommended,
            "JSON arguments recommended for \(name) to prevent unintended behavior related to OS signals", lines)
    }

    /// The earlier one is to blame, because it has no effect.
    mutating func lintRepeated(_ name: String, _ earlier: LineRange) {
        report(
            .multipleInstructionsDisallowed,
            "Multiple \(name) instructions should not be used in the same stage because only the last one "
                + "will be used", earlier)
    }

    mutating func lintPort(_ port: String, _ lines: LineRange) {
        let parts = port.split(separator: "/", maxSplits: 1)
        if parts.count == 2, parts[1] != parts[1].lowercased() {
            report(
                .exposeProtoCasing, "Defined protocol '\(port)' in EXPOSE instruction should be lowercase", lines)
        }
        if port.contains(":") {
            report(
                .exposeInvalidFormat,
                "EXPOSE instruction should not define an IP address or host-port mapping, found '\(port)'", lines)
        }
    }
}

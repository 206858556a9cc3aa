/// A release of `docker/dockerfile` that the built-in frontend implements.
struct FrontendRelease: Sendable {
    static let current: FrontendRelease = FrontendRelease(minor: 29)
    /// Users without a registry name 1.26, and its images must keep their digests.
    static let all: [FrontendRelease] = [FrontendRelease(minor: 26), current]

    let minor: Int
    var isLabs: Bool = false

    var name: String { "1.\(minor)" }
    var hasDevices: Bool { minor >= 27 || isLabs }
    /// Whether the empty group of the owner `user:` means the user's own group, and not root.
    var omitsEmptyGroup: Bool { minor >= 28 }
    /// Whether the history has the ports of `EXPOSE` without brackets.
    var hasPlainPorts: Bool { minor >= 29 }
    /// Whether `PSW` in a variable's name marks a secret.
    var suspectsPSW: Bool { minor >= 29 }

    /// Throws unless the release has `FROM --reset` and `--unset`.
    func requireRemoval(_ flag: String) throws(DockerfileError) {
        guard minor < 29 || !isLabs else { return }
        throw DockerfileError(
            .invalidInstruction,
            "unknown flag: \(flag); it needs `# syntax=docker/dockerfile:\(Self.current.name)-labs` in the first line")
    }
}

internal import ArgumentParser

/// Flags of `docker buildx build` that have no effect here.
///
/// Each one produces a warning.
struct IgnoredFlags: ParsableArguments {
    @Option(help: "Ignored; use --addr to select the node") var builder: String?
    @Flag(name: [.customShort("D"), .long], help: "Ignored; use --progress plain or `peerbuild explain`")
    var debug = false
    // buildx hides and ignores these as well.
    @Flag(help: .hidden) var compress = false
    @Flag(help: .hidden) var squash = false
    @Flag(help: .hidden) var rm = false
    @Flag(help: .hidden) var forceRm = false
    @Option(help: .hidden) var isolation: String?
    @Option(help: .hidden) var securityOpt: [String] = []

    var warnings: [String] {
        let flags: [(name: String, isGiven: Bool, hint: String?)] = [
            ("builder", builder != nil, "--addr or PEERBUILD_HOST selects the node"),
            ("debug", debug, "see --progress plain, `peerbuild explain` and the node's --log-level"),
            ("compress", compress, nil), ("rm", rm, nil), ("force-rm", forceRm, nil),
            ("squash", squash, "use a multi-stage build"), ("isolation", isolation != nil, nil),
            ("security-opt", !securityOpt.isEmpty, "use RUN --security=insecure"),
        ]
        return flags.filter(\.isGiven).map { "--\($0.name) has no effect" + ($0.hint.map { "; " + $0 } ?? "") }
    }
}

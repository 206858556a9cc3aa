internal import GoFormats

/// Rewrites a command line from the syntax of Docker's tools (spf13/pflag) to that of swift-argument-parser.
///
/// In pflag, a switch accepts `=true` or `=false`, a value may be empty or start with a dash, and a short option's
/// value may follow it directly, as in `-tname`.
enum BuildxSyntax {
    /// The flags of a program.
    struct Flags {
        /// The names of those that take no value.
        var switches: Set<String>
        /// Long names by their short ones.
        var letters: [Character: String]
        /// Whether `-name` is `--name`, as in urfave/cli, and not several short flags.
        var allowsSingleDash = false
    }

    /// The flags of `peerbuild build` that take no value.
    static let switches: Set<String> = [
        "no-cache", "pull", "push", "load", "quiet", "check", "debug", "detach", "compress", "squash", "rm", "force-rm",
        "save", "proxy-network", "help", "help-hidden", "dry-run", "exit-code", "version",
    ]
    static let letters: [Character: String] = [
        "q": "quiet", "D": "debug", "d": "detach", "h": "help", "f": "file", "t": "tag", "o": "output", "m": "memory",
        "c": "cpu-shares", "H": "addr",
    ]

    /// Rewrites the arguments.
    ///
    /// Invalid ones are left unchanged for the parser to report.
    static func normalized(
        _ arguments: [String], of known: Flags = Flags(switches: switches, letters: letters)
    ) -> [String] {
        var (rest, result) = (arguments[...], [String]())
        while let argument = rest.popFirst() {
            guard argument != "--" else { return result + [argument] + rest }
            guard let flags = flags(in: argument, of: known) else {
                result.append(argument)
                continue
            }
            for (name, inline) in flags {
                let flag = "--" + name
                if known.switches.contains(name), let isOn = boolean(inline ?? "true") {
                    // The last occurrence wins.
                    result.removeAll { $0 == flag }
                    if isOn { result.append(flag) }
                } else if let value = inline ?? rest.popFirst() {
                    result +=
                        value.hasPrefix("-") || known.switches.contains(name) ? [flag + "=" + value] : [flag, value]
                } else {
                    result.append(flag)
                }
            }
        }
        return result
    }

    /// Parses a Boolean like Go's `strconv.ParseBool`.
    static func boolean(_ text: String) -> Bool? {
        ["1": true, "t": true, "true": true, "0": false, "f": false, "false": false][text.lowercased()]
    }

    /// Returns the long names in one argument, each with its inline value.
    ///
    /// Returns nil if the argument is not a flag.
    private static func flags(in argument: String, of known: Flags) -> [(name: String, value: String?)]? {
        let isLong = known.allowsSingleDash && argument.hasPrefix("-") && argument.prefix { $0 != "=" }.count > 2
        if isLong || argument.hasPrefix("--") {
            let (name, value) = argument.dropFirst(argument.hasPrefix("--") ? 2 : 1).cut(at: "=")
            return [(name, value)]
        }
        guard argument.hasPrefix("-"), argument != "-" else { return nil }
        var (rest, flags) = (argument.dropFirst(), [(name: String, value: String?)]())
        while let letter = rest.popFirst() {
            guard let name = known.letters[letter] else { return nil }
            if rest.hasPrefix("=") { return flags + [(name, String(rest.dropFirst()))] }
            if !known.switches.contains(name), !rest.isEmpty { return flags + [(name, String(rest))] }
            flags.append((name, nil))
        }
        return flags
    }
}

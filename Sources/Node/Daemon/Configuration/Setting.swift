/// The declaration of one setting: its names, type and help text, and the property of `Root` that stores it.
///
/// Flags, environment variables, the TOML reader, `--check-config` and the reference page are all derived from it.
package struct Setting<Root: Sendable>: Sendable {
    /// The ways to set a value other than the configuration file.
    package enum Source: Sendable {
        /// `--NAME`, and an environment variable that is `PEERBUILD_NAME` unless one is given.
        case flag(String, variable: String? = nil)
        /// An environment variable, but no flag.
        case variable(String)
        /// Neither a flag nor an environment variable.
        case file
    }

    /// The property that stores the value.
    ///
    /// It identifies the setting, and its initial value is the default.
    package let property: any PartialKeyPath<Root> & Sendable
    /// The flag without its dashes.
    package let flag: String?
    package let variable: String?
    /// The dotted TOML key.
    package let key: String
    /// Other TOML keys with the same meaning.
    package let aliases: [String]
    package let syntax: SettingSyntax
    package let help: String
    /// Describes a default that is unset or depends on the machine.
    package let defaultDescription: String?
    /// Parses the texts and stores the result.
    ///
    /// Returns the invalid texts.
    package let assign: @Sendable ([String], inout Root) -> [String]
    /// Formats the current value: no text if it is unset, and one for each element of a list.
    package let texts: @Sendable (Root) -> [String]
    /// Copies the value, also an unset one, from the first root to the second.
    let copy: @Sendable (Root, inout Root) -> Void

    init<Value>(
        _ property: any WritableKeyPath<Root, Value> & Sendable, _ type: SettingType<Value>, _ source: Source,
        key: String, aliases: [String] = [], help: String, default defaultDescription: String? = nil
    ) {
        switch source {
        case .flag(let name, let variable):
            flag = name
            self.variable = variable ?? "PEERBUILD_" + String(name.uppercased().map { $0 == "-" ? "_" : $0 })
        case .variable(let name):
            flag = nil
            variable = name
        case .file:
            flag = nil
            variable = nil
        }
        self.property = property
        self.key = key
        self.aliases = aliases
        self.help = help
        self.defaultDescription = defaultDescription
        syntax = type.syntax
        assign = { texts, root in
            var invalid: [String] = []
            if let value = type.parse(texts.map { SettingSyntax.trimmed($0[...]) }, &invalid) {
                root[keyPath: property] = value
            }
            return invalid
        }
        texts = { type.format($0[keyPath: property]) }
        copy = { $1[keyPath: property] = $0[keyPath: property] }
    }

    /// Describes the default for help texts, given a value of `Root` in which nothing is set.
    ///
    /// Nil if there is none.
    package func defaultText(in defaults: Root) -> String? {
        let texts = texts(defaults)
        return defaultDescription ?? (texts.isEmpty ? nil : texts.joined(separator: ", "))
    }
}

/// Describes the values that a setting accepts.
package struct SettingSyntax: Sendable {
    /// The TOML type of a value.
    package enum Kind: Sendable {
        case string, integer, boolean
        /// An array of strings. The flag can be repeated, and commas separate the items of any text.
        case list
        /// A list of `KEY=VALUE` texts, which TOML writes as a table.
        case table
    }

    package var kind: Kind
    /// The placeholder in `--help`, such as `duration`.
    package var name: String
    /// The valid values, worded to follow "must be".
    package var expected: String

    /// Whether only an environment variable, which has no other separator, is split at commas.
    package var mayHaveCommas: Bool = false

    package var isList: Bool { kind == .list || kind == .table }
    /// Whether it names a file, and so belongs to one machine.
    package var isPath: Bool { name == "path" }

    /// Returns the items in the texts of flags, of a variable or of a TOML string; a single value stays whole.
    package func items(in texts: [String], isVariable: Bool = false) -> [String] {
        guard isList, isVariable || !mayHaveCommas else { return texts }
        return texts.flatMap {
            $0.contains(",") ? $0.split(separator: ",").map(Self.trimmed).filter { !$0.isEmpty } : [$0]
        }
    }

    /// Removes the spaces and line ends around a value.
    package static func trimmed(_ text: Substring) -> String {
        var rest: Substring = text.drop(while: \.isWhitespace)
        while rest.last?.isWhitespace == true { rest.removeLast() }
        return String(rest)
    }
}

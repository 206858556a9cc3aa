internal import ArgumentParser
internal import Daemon

@testable internal import PeerBuild

extension LoadedConfiguration {
    /// Loads a configuration file named `f`.
    init(toml: String) throws {
        try self.init(ConfigurationFile.parse(toml, path: "f"), hostName: "h")
    }

    init(flags: [String], environment: [String: String] = [:]) throws {
        self = try NodeCommand.parse(flags).load(environment: environment)
    }

    /// The effective settings without their sources, for comparisons.
    var effectiveLines: [Substring] {
        EffectiveSettings.text(self).split(separator: "\n").map { $0.split(separator: "  # ")[0] }
    }
}

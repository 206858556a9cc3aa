internal import Authorization
internal import Bucket
internal import Daemon

extension Enrollment {
    /// The source of these settings in messages.
    static let origin: String = "peerbuild join"

    /// Returns the settings of a node that has joined with a token, which its own flags, variables and file override.
    ///
    /// With `isAssumed`, they are those that it will have, so that its own can be checked against them beforehand.
    func settings(isAssumed: Bool) throws(ConfigurationError) -> SettingValues {
        guard exists || isAssumed else { return SettingValues() }
        var values: SettingValues = try exists ? ConfigurationFile.read(path(.settings)) : SettingValues()
        let origin: String = Self.origin
        values.isEnrolled = true
        values.set(\.api.addresses, [LoadedConfiguration.defaultSocket, "tcp://0.0.0.0:1234"], origin: origin)
        values.set(\.http.address, ["0.0.0.0:7980"], origin: origin)
        values.set(\.api.tlsCA, [path(.authority)], origin: origin)
        values.set(\.api.tlsCertificate, [path(.certificate)], origin: origin)
        values.set(\.api.tlsKey, [path(.key)], origin: origin)
        if has(.authorityKey) { values.set(\.login.authorityKey, [path(.authorityKey)], origin: origin) }
        if has(.bucketKey) { values.set(\.bucket.keyFile, [path(.bucketKey)], origin: origin) }
        return values
    }

    /// Returns the text of `File.settings` for the values that a signer has sent.
    static func text(of values: [String: [String]]) -> String {
        let lines: [String] = NodeConfiguration.settings.compactMap { setting in
            guard let texts = values[setting.key]?.map({ EffectiveSettings.quoted($0) }), !setting.syntax.isPath else {
                return nil
            }
            let joined: String = texts.joined(separator: ", ")
            return "\(setting.key) = \(setting.syntax.isList ? "[\(joined)]" : joined)\n"
        }
        return "# The settings that this node got when it joined. Its own configuration file overrides them.\n"
            + lines.joined()
    }
}

internal import FoundationEssentials
internal import GoFormats
internal import OCI

extension ImageConfig {
    /// Returns the JSON text for the exporter, which keeps the bytes of `config` and rewrites the other members.
    func encoded() throws -> [UInt8] {
        let encoder = JSONEncoder()
        encoder.outputFormatting = [.sortedKeys, .withoutEscapingSlashes]
        guard var object = RawJSONObject([UInt8](try encoder.encode(self))) else {
            preconditionFailure("an image config was not encoded as an object")
        }
        object.members["config"] = config.json.compact
        return object.json.compact
    }
}

extension ImageConfig.RunConfig {
    /// The members in the order of docker-image-spec v1.3 and without empty ones, as BuildKit's frontend writes them.
    ///
    /// An image's ID therefore does not depend on which of the two frontends has built it.
    fileprivate var json: JSONValue {
        let check = healthcheck.map {
            JSONValue(omittingEmpty: [
                "Test": $0.test, "Interval": $0.interval, "Timeout": $0.timeout, "StartPeriod": $0.startPeriod,
                "StartInterval": $0.startInterval, "Retries": $0.retries,
            ])
        }
        return JSONValue(omittingEmpty: [
            "User": user, "ExposedPorts": Self.set(exposedPorts), "Env": env, "Entrypoint": entrypoint, "Cmd": cmd,
            "Volumes": Self.set(volumes), "WorkingDir": workingDir, "Labels": Self.map(labels ?? [:]),
            "StopSignal": stopSignal, "StopTimeout": stopTimeout, "ArgsEscaped": argsEscaped, "Healthcheck": check,
            "OnBuild": onBuild, "Shell": shell,
        ])
    }

    private static func set(_ members: [String: ImageConfig.Empty]?) -> JSONValue? {
        map((members ?? [:]).mapValues { _ in JSONValue.object([]) })
    }

    private static func map(_ members: [String: some JSONConvertible]) -> JSONValue? {
        members.isEmpty ? nil : JSONValue(sorting: members)
    }
}

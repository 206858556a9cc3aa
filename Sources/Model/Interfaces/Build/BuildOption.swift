package import ClusterModel

/// One of PeerBuild's own options for a build.
///
/// It is the frontend option `peerbuild.NAME`, or else a build argument, because `docker buildx` can send nothing else.
package struct BuildOption: Sendable {
    package let text: String
    /// Names the option or argument in error messages.
    private let origin: String

    /// Finds the option in a build's frontend attributes; nil if it is absent or empty.
    package init?(_ name: String, argument: String, in attributes: [String: String]) {
        if let value = attributes["peerbuild." + name], !value.isEmpty {
            text = value
            origin = "--\(name) (option peerbuild.\(name))"
        } else if let value = attributes["build-arg:" + argument], !value.isEmpty {
            text = value
            origin = "build argument " + argument
        } else {
            return nil
        }
    }

    /// The build arguments of all options, without the prefix `PEERBUILD_`.
    package static let names: [String] = ["CACHE_TTL", "CONSTRAINT", "MAX_PARALLELISM", "PRIORITY", "SCOPE", "TIMEOUT"]

    /// Returns a warning for each build argument that resembles an option, and is none.
    package static func misspellings(in attributes: [String: String]) -> [String] {
        let prefix: String = "build-arg:PEERBUILD_"
        return attributes.keys.filter { $0.hasPrefix(prefix) }.sorted().compactMap { key in
            let name: String = String(key.dropFirst(prefix.count))
            guard !names.contains(name), let nearest = Spelling.nearest(to: name, in: names.map { $0.lowercased() })
            else { return nil }
            return "the build argument PEERBUILD_\(name) is no option; did you mean PEERBUILD_\(nearest.uppercased())?"
        }
    }

    /// The error for an invalid value.
    package func error(_ problem: String) -> BuildError { BuildError("\(origin): \(problem)") }
}

extension BuildPriority {
    /// Reads the priority from a build's frontend attributes.
    package init(attributes: [String: String]) throws(BuildError) {
        guard let option = BuildOption("priority", argument: "PEERBUILD_PRIORITY", in: attributes) else {
            self = .normal
            return
        }
        guard let named = Self.allCases.first(where: { "\($0)" == option.text }) else {
            throw option.error("\"\(option.text)\" is not a priority; use low, normal or high")
        }
        self = named
    }
}

extension CacheScope {
    /// Returns the scope that a build's frontend attributes ask for, which must be this one or a descendant.
    package func narrowed(by attributes: [String: String]) throws(BuildError) -> CacheScope {
        guard let option = BuildOption("scope", argument: "PEERBUILD_SCOPE", in: attributes) else { return self }
        guard let wanted = CacheScope(option.text) else {
            throw option.error("\"\(option.text)\" must be \(Self.syntax)")
        }
        guard contains(wanted) else {
            throw option.error(
                "permission denied: \(wanted) is outside the client's scope; use \(self) or \(self)/NAME")
        }
        return wanted
    }
}

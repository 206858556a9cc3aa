internal import Foundation

/// One build as a client submits it.
package struct SolveOptions: Sendable {
    /// Such as `dockerfile.v0`.
    package var frontend = "dockerfile.v0"
    /// Frontend options as BuildKit names them, such as `filename` and `build-arg:NAME`.
    package var attributes: [String: String] = [:]
    /// Directories that the node may read, by the name of their local source.
    package var directories: [String: String] = [:]
    package var exporters: [Exporter] = []
    package var cacheImports: [CacheOption] = []
    package var cacheExports: [CacheOption] = []
    package var entitlements: [String] = []
    package var secrets: [String: SecretSource] = [:]
    /// Sockets of SSH agents by id.
    package var sshAgents: [String: String] = [:]
    /// OCI layout directories by content store id, without its prefix `oci:`.
    package var layouts: [String: String] = [:]
    /// Bodies that the node fetches as `http://buildkit-session/ID`, by path `/ID`.
    package var uploads: [String: [UInt8]] = [:]
    /// Tells contexts of different directories apart that have the same name.
    package var sharedKey = ""
    package var credentials = DockerConfig()
    /// What the node reads in place of sources.
    package var replacements: [SourceReplacement] = []
    /// The number of the BuildKit release whose defaults the build has; 0 is the node's own choice.
    package var compatibilityVersion = 0
    /// No history is kept of it.
    package var isInternal = false
    /// Set when the user does not wait for the build.
    package var detachment: Detachment?
    /// The client's span, below which the nodes put theirs.
    package var trace: ClientTrace?

    package init() {}

    /// One `--output`.
    package struct Exporter: Sendable, Hashable {
        /// As the node knows it: `image`, `oci`, `docker`, `tar` or `local`.
        package var type: String
        package var attributes: [String: String]
        package var target: Target

        /// The directory of the OCI layout that it writes; nil for other targets.
        package var layoutDirectory: String? { if case .layout(let path) = target { path } else { nil } }

        package init(type: String, attributes: [String: String] = [:], target: Target = .none) {
            self.type = type
            self.attributes = attributes
            self.target = target
        }
    }

    /// Where an exporter's bytes go on this side.
    package enum Target: Sendable, Hashable {
        /// Nothing comes back.
        case none
        case standardOutput
        case file(String)
        case directory(String)
        /// A directory that holds the image as an OCI layout (`tar=false`); at most one in a build.
        case layout(String)
        /// `docker load` of the Docker engine on this machine.
        case dockerEngine
    }

    /// One `--cache-from` or `--cache-to`.
    package struct CacheOption: Sendable, Hashable {
        package var type: String
        package var attributes: [String: String]

        package init(type: String, attributes: [String: String]) {
            self.type = type
            self.attributes = attributes
        }
    }

    /// A rule that has a source read as another one, or with other attributes.
    package struct SourceReplacement: Sendable, Hashable {
        /// The source's identifier, with `*` for any text when `isPattern`.
        package var identifier: String
        package var isPattern: Bool
        package var replacement: String
        package var attributes: [String: String]

        package init(
            identifier: String, isPattern: Bool = false, replacement: String, attributes: [String: String] = [:]
        ) {
            self.identifier = identifier
            self.isPattern = isPattern
            self.replacement = replacement
            self.attributes = attributes
        }
    }

    package enum SecretSource: Sendable, Hashable {
        case file(String)
        case environment(String)
        /// Bytes that were read already: a pipe gives them once, and every step may ask.
        case content([UInt8])

        /// The size of a secret at most, as in BuildKit.
        package static let bytesMax = 500 * 1_024
    }
}

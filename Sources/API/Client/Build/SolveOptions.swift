package import Interfaces
package import LLB

/// The options of a build that a client submits, like BuildKit's `SolveOpt`.
package struct SolveOptions: Sendable {
    /// Identifies the build on the nodes; nil for a random reference.
    package var reference: String?
    /// The name of the frontend; empty if there is a `definition`.
    package var frontend = "dockerfile.v0"
    /// The LLB to solve without a frontend.
    package var definition: Pb_Definition?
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
    /// The ids of those that may speak any protocol.
    package var rawSSHAgents: Set<String> = []
    /// OCI layout directories by content store id, without its prefix `oci:`.
    package var layouts: [String: String] = [:]
    /// Bodies that the node fetches as `http://buildkit-session/ID`, by path `/ID`.
    package var uploads: [String: [UInt8]] = [:]
    /// Distinguishes contexts that have the same name but come from different directories.
    package var sharedKey = ""
    package var credentials = DockerConfig()
    /// Source policy rules, which replace or deny sources.
    package var replacements: [Moby_Buildkit_V1_Sourcepolicy_Rule] = []
    /// Whether steps reach the network only through the recording proxy.
    package var usesProxyNetwork = false
    /// BuildKit's compatibility version for the build, or 0 for the node's default.
    package var compatibilityVersion = 0
    /// Whether the build is left out of the history.
    package var isInternal = false
    /// Whether the node only reports what would run, under `DryRunReport.key` in the exporter response.
    package var isDryRun = false
    /// Set for a detached build.
    package var detachment: Detachment?
    /// The client's span, which is the parent of the nodes' spans.
    package var trace: ClientTrace?

    package init() {}

    /// One `--output`.
    package struct Exporter: Sendable, Hashable {
        /// The exporter type: `image`, `oci`, `docker`, `tar` or `local`.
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

        /// Selects the OCI format for an engine with the containerd image store, as buildx does.
        ///
        /// Docker's format has no index, and so neither several platforms nor attestations. This blocks for `docker info`.
        package mutating func adaptToDockerEngine() {
            guard target == .dockerEngine else { return }
            if DockerEngine(context: attributes["context"]).identify()?.usesContainerdStore == true { type = "oci" }
        }
    }

    /// The destination of an exporter's output on the client.
    package enum Target: Sendable, Hashable {
        /// The client receives no output.
        case none
        case standardOutput
        case file(String)
        case directory(String)
        /// A directory that holds the image as an OCI layout (`tar=false`); at most one in a build.
        case layout(String)
        /// `docker load` of the Docker engine on this machine.
        case dockerEngine
    }

    package enum SecretSource: Sendable, Hashable {
        case file(String)
        case environment(String)
        /// Contents that were already read.
        ///
        /// A pipe can be read only once, but every step may request the secret.
        case content([UInt8])

        /// The maximum size of a secret, as in BuildKit.
        package static let bytesMax = 500 * 1_024
    }
}

internal import Glibc
internal import Processes

/// The OCI runtime program that runs containers.
package struct ContainerRuntime {
    private static let names = ["crun", "runc"]
    private static let defaultSearchPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

    let path: String

    var isCrun: Bool { path.hasSuffix("/crun") }

    /// Whether the runtime can leave cgroup management to its caller, which only crun supports.
    var supportsExternalCgroups: Bool { isCrun }

    /// Uses the configured program, which is a path or a name in `PATH`, or else the first one found.
    package init(configured: String?) throws(OperationError) {
        if let configured, configured.contains("/") {
            guard access(configured, X_OK) == 0 else {
                throw .runtimeMissing(searched: [configured + (errno == EACCES ? ", which is not executable" : "")])
            }
            path = configured
            return
        }
        let directories = (getenv("PATH").map { String(cString: $0) } ?? Self.defaultSearchPath).split(separator: ":")
        let names = configured.map { [$0] } ?? Self.names
        guard let found = names.lazy.compactMap({ ChildProcess.findProgram($0, in: directories) }).first else {
            throw .runtimeMissing(searched: names.map { "\($0) in PATH" })
        }
        path = found
    }
}

package import LLB

/// A gateway container, in which a client starts processes on results of its build.
///
/// All processes end when the first one does.
package protocol BuildContainer: AnyObject, Sendable {
    /// Starts a process.
    ///
    /// If it cannot start, `ContainerProcess.end` reports that.
    func start(_ request: ProcessRequest) async throws -> any ContainerProcess
    /// Reads a file of the mount at `index` in the container's request.
    func readFile(_ path: String, ofMount index: Int, range: Range<Int64>?) async throws -> [UInt8]
    func stat(_ path: String, ofMount index: Int) async throws -> FileStat
    /// Lists a directory of a mount, sorted by name.
    func readDirectory(_ path: String, ofMount index: Int, pattern: String?) async throws -> [FileStat]
    /// Kills the remaining processes and removes the container.
    ///
    /// Further calls do nothing.
    ///
    /// - Throws: `BuildError` if a process had failed, or was killed by this call.
    func release() async throws
}

/// A process in a gateway container.
package protocol ContainerProcess: AnyObject, Sendable {
    /// Waits for the next output; nil once the process has ended and all output was read.
    func nextOutput() async -> ProcessOutput?
    /// Waits for the process to end.
    ///
    /// Output may still follow.
    func end() async -> ProcessEnd
    /// Writes to standard input, waiting while its buffer is full.
    ///
    /// Does nothing after the process has ended.
    func write(_ bytes: [UInt8]) async
    /// Closes standard input.
    func finishInput()
    /// Resizes the terminal, if there is one.
    func resize(rows: Int, columns: Int)
    /// Sends a signal, by its Linux number, as soon as the process runs.
    func signal(_ number: Int32)
}

/// A request for a gateway container.
package struct ContainerRequest: Sendable {
    /// One mount with its content.
    package struct Mount: Sendable {
        package var mount: Pb_Mount
        package var tree: Tree

        package init(_ mount: Pb_Mount, tree: Tree) {
            self.mount = mount
            self.tree = tree
        }
    }

    /// The content of a mount.
    package enum Tree: Sendable {
        case none
        case reference(BuildReference)
        /// An input or output of a failed step, by its id in the error details.
        case ofFailure(String)
    }

    package var mounts: [Mount]
    package var network: Pb_NetMode
    package var hostname: String
    package var extraHosts: [Pb_HostIP]
    package var platform: Pb_Platform?
    /// Whether it runs a frontend image, the only kind of container that a dry run allows.
    package var isFrontend = false
    /// The repository from which a frontend's config was pulled; nil if the client has supplied the config.
    package var configRepository: String?

    package init(
        mounts: [Mount], network: Pb_NetMode = .unset, hostname: String = "", extraHosts: [Pb_HostIP] = [],
        platform: Pb_Platform? = nil
    ) {
        self.mounts = mounts
        self.network = network
        self.hostname = hostname
        self.extraHosts = extraHosts
        self.platform = platform
    }
}

/// One process to start in a container.
package struct ProcessRequest: Sendable {
    /// Arguments, environment, user and directory.
    package var meta: Pb_Meta
    /// The descriptors among 0, 1 and 2 that are connected to the client.
    package var descriptors: Set<UInt32>
    package var hasTerminal: Bool
    /// The security mode.
    ///
    /// That of the container's first process applies to all others.
    package var security: Pb_SecurityMode
    /// Secrets of the client that become environment variables.
    package var secrets: [Pb_SecretEnv]

    package init(
        meta: Pb_Meta, descriptors: Set<UInt32> = [], hasTerminal: Bool = false, security: Pb_SecurityMode = .sandbox,
        secrets: [Pb_SecretEnv] = []
    ) {
        self.meta = meta
        self.descriptors = descriptors
        self.hasTerminal = hasTerminal
        self.security = security
        self.secrets = secrets
    }
}

/// A chunk of process output: stream 1 is standard output or the terminal, 2 is standard error.
package struct ProcessOutput: Hashable, Sendable {
    package var stream: Int
    package var bytes: [UInt8]

    package init(stream: Int, bytes: [UInt8]) {
        self.stream = stream
        self.bytes = bytes
    }
}

/// The way in which a process ended.
package enum ProcessEnd: Hashable, Sendable {
    /// The exit code, or 128 + n after signal n.
    case exited(Int32)
    /// The process could not start, for this reason.
    case notStarted(String)
    /// The node killed the container for exceeding the limit that the text names.
    case killed(String)
    /// The container was released while it ran.
    case released
}

package import LLB

/// A container that a client starts processes in by hand, over results of its build.
///
/// Its first process is the container's own: all others end with it.
package protocol BuildContainer: AnyObject, Sendable {
    /// Starts a process; one that can't start says so by its end.
    func start(_ request: ProcessRequest) async throws -> any ContainerProcess
    /// Reads a file of a mount, which is named by its place in the container's request.
    func readFile(_ path: String, ofMount index: Int, range: Range<Int64>?) async throws -> [UInt8]
    func stat(_ path: String, ofMount index: Int) async throws -> FileStat
    /// Entries of a directory of a mount, sorted by name.
    func readDirectory(_ path: String, ofMount index: Int, pattern: String?) async throws -> [FileStat]
    /// Kills what still runs and removes everything; again does nothing.
    ///
    /// - Throws: `BuildError` when a process failed before, or was killed now.
    func release() async throws
}

/// A process in a container, from its start to its end.
package protocol ContainerProcess: AnyObject, Sendable {
    /// The next bytes that it wrote, waiting for them; nil once it has ended and everything was read.
    func nextOutput() async -> ProcessOutput?
    /// How it ended, waiting for that; what it wrote may come after.
    func end() async -> ProcessEnd
    /// Gives it input, waiting while it takes none; after its end nothing happens.
    func write(_ bytes: [UInt8]) async
    /// Says that no more input comes.
    func finishInput()
    /// Changes the size of its terminal, if it has one.
    func resize(rows: Int, columns: Int)
    /// Sends a signal, by its Linux number, as soon as it runs.
    func signal(_ number: Int32)
}

/// What a client wants to run in a container of its own.
package struct ContainerRequest: Sendable {
    /// One mount with the tree that it shows.
    package struct Mount: Sendable {
        package var mount: Pb_Mount
        package var tree: Tree

        package init(_ mount: Pb_Mount, tree: Tree) {
            self.mount = mount
            self.tree = tree
        }
    }

    /// What a client can mount of its build.
    package enum Tree: Sendable {
        case none
        case reference(BuildReference)
        /// A tree that a failed step had or left behind, by the id in the failure's details.
        case ofFailure(String)
    }

    package var mounts: [Mount]
    package var network: Pb_NetMode
    package var hostname: String
    package var extraHosts: [Pb_HostIP]
    package var platform: Pb_Platform?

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
    /// Which of the descriptors 0, 1 and 2 lead to the client; the others lead nowhere.
    package var descriptors: Set<UInt32>
    package var hasTerminal: Bool
    /// What the container's first process may do; all others are bound by it.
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

/// A piece of what a process wrote: stream 1 is standard output or the terminal, 2 standard error.
package struct ProcessOutput: Hashable, Sendable {
    package var stream: Int
    package var bytes: [UInt8]

    package init(stream: Int, bytes: [UInt8]) {
        self.stream = stream
        self.bytes = bytes
    }
}

/// How a process in a container ended.
package enum ProcessEnd: Hashable, Sendable {
    /// With this code, or 128 + n by signal n.
    case exited(Int32)
    /// It never ran, for this reason.
    case notStarted(String)
    /// The node killed its container, which exceeded the limit that the text names.
    case killed(String)
    /// The container was released while it ran.
    case released
}

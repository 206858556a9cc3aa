package import Admission
package import ClusterModel
internal import Files
package import Interfaces
package import LLB
internal import Processes
internal import Sockets
internal import Synchronization
internal import Tasks

/// A container, isolated like a step, in which a client starts processes through the gateway API.
///
/// Its mounts exist from creation, so they can be read before a process runs. Writes are discarded. The container exits
/// with its first process.
package final class GatewayContainer: BuildContainer {
    /// The maximum number of concurrent processes.
    private static let processesMax = 64
    private static let windowsPath =
        "PATH=c:\\Windows\\System32;c:\\Windows;C:\\Windows\\System32\\WindowsPowerShell\\v1.0"

    /// The container's resources on this node.
    private struct Parts {
        let container: StepContainer
        /// The run and spec of the first process; nil before it starts.
        var running: (run: ContainerRun, specification: OCIRuntimeSpec)?
        var processes: [InteractiveProcess] = []
        var count = 0
    }

    private let steps: ContainerExecutor
    private let onRelease: @Sendable (GatewayContainer) -> Void
    /// One unit for each process, and for the container before its first one.
    private let charge: Charge?
    private let id: String
    private let platform: Pb_Platform?
    /// The mounts and network that the container was created with.
    private let definition: ContainerExecutor.Request
    private let parts: Mutex<Parts>
    private let cancellation: CancellationSignal
    /// The first process, whose exit ends all others; nil before it starts.
    private let first = Mutex<InteractiveProcess?>(nil)
    /// The limit for which the container was killed.
    private let violation = Mutex<LimitViolation?>(nil)
    private let isReleasing = Mutex(false)
    private let released = Promise<Void>()
    private let agents = SSHForwarder()

    /// Creates the container and its mounts; blocks its thread.
    init(
        _ definition: ContainerExecutor.Request, platform: Pb_Platform?, steps: ContainerExecutor, charge: Charge?,
        onRelease: @escaping @Sendable (GatewayContainer) -> Void
    ) throws {
        cancellation = try CancellationSignal()
        let container = try StepContainer(definition, executor: steps)
        do { try container.mountAll() } catch {
            container.release()
            throw error
        }
        id = container.id
        self.definition = definition
        self.platform = platform
        self.steps = steps
        self.charge = charge
        self.onRelease = onRelease
        parts = Mutex(Parts(container: container))
    }

    /// Forwards connections to the client's SSH agents until the container is released.
    package func serveAgents() async { await agents.serve(definition.context.session) }

    // MARK: Processes

    package func start(_ request: ProcessRequest) async throws -> any ContainerProcess {
        let secrets = try await steps.variables(of: request.secrets, definition.context)
        // Additional processes can join only after the first is running.
        await first.withLock(\.self)?.waitUntilStarted()
        let process = try await BlockingThread.run { [self] in
            try OperationError.ofOperation { try launch(request, secrets) }
        }
        await process.waitUntilStarted()
        return process
    }

    private func launch(
        _ request: ProcessRequest, _ secrets: [(name: String, value: String)]
    ) throws -> InteractiveProcess {
        try parts.withLock { parts in
            guard !isReleasing.withLock({ $0 }) else { throw OperationError.invalid("container \(id) was released") }
            for process in parts.processes where process.hasEnded { process.join() }
            parts.processes.removeAll(where: \.hasEnded)
            guard parts.processes.count < Self.processesMax else {
                throw OperationError.invalid("container \(id) runs \(Self.processesMax) processes; end some of them")
            }
            do throws(ShareExceeded) { try charge?.resize(to: parts.processes.count + 1) } catch {
                throw OperationError.invalid("cannot start a process in container \(id): \(error)")
            }
            let meta = completedMeta(of: request)
            let process = try InteractiveProcess()
            parts.count += 1
            let name = "process-\(parts.count)"
            if var (run, specification) = parts.running {
                guard first.withLock({ $0?.hasEnded == false }) else {
                    throw OperationError.invalid("container \(id) has ended with its first process; create another one")
                }
                guard !meta.args.isEmpty else { throw OperationError.invalid("a process needs at least one argument") }
                specification.process = try parts.container.resolveProcess(meta, secrets: secrets)
                specification.hasTerminal = request.hasTerminal
                run.hiddenMounts = try HiddenMounts.paths(keeping: [])
                try RunDirectory.write(specification.encodedProcess, to: "\(run.bundle)/\(name).json")
                let command = ["exec", "--process", "\(run.bundle)/\(name).json"]
                try begin(process, request, run: run, command: command, name: name, sockets: [])
            } else {
                var step = definition
                step.op.meta = meta
                step.op.security = request.security
                step.environmentSecrets = secrets
                try step.op.check(entitlements: step.context.entitlements)
                let runtime = try ContainerRuntime(configured: steps.configuration.runtimePath)
                parts.container.request = step
                let (run, specification) = try parts.container.prepareRun(
                    runtime, isGateway: true, hasTerminal: request.hasTerminal)
                let command = ["run", "--bundle", run.bundle]
                // Only the scope's step timeout applies: the container holds none of the node's slots.
                let subject = parts.container.limit(timeout: .zero)
                try begin(
                    process, request, run: run, command: command, name: name, sockets: parts.container.mounts.sockets,
                    monitoring: subject)
                parts.running = (run, specification)
                first.withLock { $0 = process }
            }
            parts.processes.append(process)
            return process
        }
    }

    /// Adds the container's host names, a working directory, and variables for the platform and terminal.
    private func completedMeta(of request: ProcessRequest) -> Pb_Meta {
        var meta = request.meta
        meta.hostname = definition.op.meta.hostname
        meta.extraHosts = definition.op.meta.extraHosts
        if meta.cwd.isEmpty { meta.cwd = "/" }
        // The program may run in a Windows emulator.
        if platform?.os == "windows", !meta.env.defines("PATH") { meta.env.append(Self.windowsPath) }
        if request.hasTerminal, !meta.env.defines("TERM") { meta.env.append("TERM=xterm") }
        return meta
    }

    /// Starts the runtime for one process, and a thread that relays its I/O.
    private func begin(
        _ process: InteractiveProcess, _ request: ProcessRequest, run: ContainerRun, command: [String], name: String,
        sockets: [SSHSocket], monitoring subject: ResourceMonitor.Subject? = nil
    ) throws {
        let (pidPath, log) = ("\(run.bundle)/\(name).pid", "\(run.bundle)/\(name).log")
        var options = ["--pid-file", pidPath]
        let ends = try ProcessStreams(request, in: run.bundle, name: name)
        // The path is relative to the runtime's working directory, because sun_path holds only 107 bytes.
        if ends.own.console != nil { options += ["--console-socket", ProcessStreams.consoleName(name)] }
        let runtime = try run.launch(
            command + options + [id], log: log, input: ends.input, output: ends.output, errors: ends.errors)
        let (streams, arguments) = (ends.own, request.meta.args)
        process.run { [self] in
            let monitor = subject.map(ResourceMonitor.init)
            var pump = ProcessPump(
                runtime: runtime, pidPath: pidPath, process: process, cancellation: cancellation, cgroup: run.cgroup,
                sockets: sockets, agents: agents, monitor: monitor, streams: streams)
            if run.sharesPIDNamespace { pump.background = BackgroundProcesses(pidPath: pidPath) }
            let code = pump.run()
            if let monitor {
                if !cancellation.isRaised { monitor.finish(code: code, hasFailed: code != 0) }
                if monitor.violation != nil { run.cgroup.killAll() }
                for path in monitor.overfilledCacheMounts { definition.cacheLease.discard(path) }
                violation.withLock { $0 = monitor.violation }
            }
            if let limit = violation.withLock({ $0 }) { return .killed(limit.description) }
            if cancellation.isRaised { return .released }
            guard code != 0, let reason = ContainerRun.runtimeError(in: log) else { return .exited(code) }
            return .notStarted(OperationError.notStarted(arguments: arguments, reason: reason).description)
        }
    }

    // MARK: Files

    package func readFile(_ path: String, ofMount index: Int, range: Range<Int64>?) async throws -> [UInt8] {
        try await reading(index) { try $0.readFile(path, range: range) }
    }

    package func stat(_ path: String, ofMount index: Int) async throws -> FileStat {
        try await reading(index) { try $0.stat(path) }
    }

    package func readDirectory(_ path: String, ofMount index: Int, pattern: String?) async throws -> [FileStat] {
        try await reading(index) { try $0.list(path, pattern: pattern) }
    }

    private func reading<Value: Sendable>(
        _ index: Int, _ body: @escaping @Sendable (ContainerFiles) throws -> Value
    ) async throws -> Value {
        try await BlockingThread.run { [self] in
            let tree = try parts.withLock { parts -> RootedTree in
                guard !isReleasing.withLock({ $0 }) else { throw BuildError("container \(id) was released") }
                let mounts = definition.op.mounts
                guard mounts.indices.contains(index) else {
                    throw BuildError("mount index \(index) is out of bounds (\(mounts.count) available)")
                }
                guard let tree = parts.container.mounts.tree(at: mounts[index].dest) else {
                    throw BuildError("mount \(mounts[index].dest) has no files to read; read it with a process")
                }
                return tree
            }
            return try body(ContainerFiles(tree: tree))
        }
    }

    // MARK: Release

    package func release() async throws {
        guard !isReleasing.withLock({ exchange(&$0, with: true) }) else {
            _ = try? await released.value
            return
        }
        cancellation.raise()
        let end = await tearDown()
        await definition.cacheLease.release()
        agents.finish()
        charge?.end()
        onRelease(self)
        released.fulfil(())
        switch end {
        case nil, .exited(0): break
        case .released: throw CancellationError()
        case .exited(let code): throw BuildError("exit code: \(code)", exitCode: code)
        case .notStarted(let reason), .killed(let reason): throw BuildError(reason)
        }
    }

    /// Waits for the killed processes, frees all resources, and returns the outcome of the first process.
    ///
    /// It runs on a thread so that a cancelled caller also waits. A concurrent start holds the lock, so its process is
    /// in the list afterwards.
    private func tearDown() async -> ProcessEnd? {
        try? await BlockingThread.run { [self] in
            parts.withLock { parts in
                for process in parts.processes { process.join() }
                parts.running?.run.cleanUp()
                parts.container.release()
                return first.withLock { $0?.knownEnd }
            }
        }
    }
}

/// Gateway containers, in which a client starts processes through BuildKit's gateway API.
extension ContainerExecutor {
    /// Creates a gateway container; each mount uses the snapshot at the same index in `trees`.
    ///
    /// The caller must run the container's `serveAgents` concurrently and release it. `released` is called after the
    /// release.
    package func openContainer(
        _ wanted: ContainerRequest, trees: [LayerChain?], context: OperationContext, proxy: ProxyNetwork = .off,
        charge: Charge? = nil,
        released: @escaping @Sendable (GatewayContainer) -> Void = { _ in }
    ) async throws -> GatewayContainer {
        var op = Pb_ExecOp()
        op.meta.hostname = wanted.hostname
        op.meta.extraHosts = wanted.extraHosts
        op.meta.cwd = "/"
        op.network = wanted.network
        op.proxyNetwork = proxy
        var inputs: [LayerChain] = []
        for (mount, tree) in zip(wanted.mounts, trees) {
            var mount = mount.mount
            mount.input = tree == nil ? -1 : Int64(inputs.count)
            // Writes are discarded with the container.
            mount.output = -1
            if let tree { inputs.append(tree) }
            op.mounts.append(mount)
        }
        // The client may pass secrets to any later process, and the origin of the trees is not tracked.
        context.secretUse.receive(.secret)
        let request = try await resolveRequest(op, resources: nil, inputs: inputs, context: context)
        do {
            return try await BlockingThread.run { [self] in
                try OperationError.ofOperation {
                    try GatewayContainer(
                        request, platform: wanted.platform, steps: self, charge: charge, onRelease: released)
                }
            }
        } catch {
            await request.cacheLease.release()
            throw error
        }
    }
}

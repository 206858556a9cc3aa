internal import Files
internal import Glibc
internal import Interfaces
internal import Processes
internal import Sockets
internal import Tasks

/// Relays I/O, signals and terminal sizes between a gateway process and its client until the runtime exits.
///
/// Blocks its thread.
struct ProcessPump {
    /// The node's ends of the process's standard streams.
    struct Streams {
        var input: InputEnd?
        /// An output without a stream number is discarded.
        var outputs: [(stream: Int?, source: FileDescriptor)] = []
        /// The socket on which the runtime sends the terminal.
        var console: UnixListener?
        /// The runtime's connection to `console`, until the terminal arrives, which may never happen.
        var consoleConnection: FileDescriptor?
    }

    /// A descriptor that is polled.
    private enum Source {
        case runtime
        case wakeup
        case cancellation
        case output(Int)
        case input
        case console
        case agent(SSHSocket)
    }

    let runtime: ChildProcess
    /// The file to which the runtime writes the process's PID.
    let pidPath: String
    let process: InteractiveProcess
    let cancellation: CancellationSignal
    let cgroup: Cgroup
    let sockets: [SSHSocket]
    let agents: SSHForwarder
    /// Set for a container's first process, whose pump enforces the limits of the whole container.
    var monitor: ResourceMonitor?
    /// Set for a container without a PID namespace of its own.
    var background: BackgroundProcesses?

    var streams: Streams
    var hasStarted = false
    /// The process in the container; nil before it starts, or if it exited before it could be opened.
    var target: ChildProcess.Grandchild?
    var size: InteractiveProcess.TerminalSize?
    var hasTerminal = false
    var isCancelled = false
    var killAttempts = 0
    var startChecks: Int32 = 0

    private static let pieceBytes = 32 << 10
    /// The maximum number of bytes drained from each stream after the exit, in case a background process keeps writing.
    private static let restBytesMax = 1 << 20
    /// The interval between checks for the PID file; it grows, because a container with a low CPU weight can take long.
    private var startIntervalMilliseconds: Int32 { min(250, max(2, startChecks / 16 * 4)) }

    /// Returns the runtime's exit code, which is that of the process if it started.
    mutating func run() -> Int32 {
        // Writing to a closed input must fail with EPIPE, however this program handles signals.
        var signals = sigset_t()
        sigemptyset(&signals)
        sigaddset(&signals, SIGPIPE)
        pthread_sigmask(SIG_BLOCK, &signals, nil)
        while !step() {}
        detectStart()
        for index in streams.outputs.indices { drain(index) }
        return runtime.wait()
    }

    /// Waits for events and handles them; returns true once the runtime has exited.
    private mutating func step() -> Bool {
        detectStart()
        if !hasStarted, startChecks < .max { startChecks += 1 }
        let commands = process.commands(takesSignals: hasStarted)
        apply(commands)
        let sources = sources(commands)
        var requests = sources.map { pollfd(fd: $0.1, events: $0.2, revents: 0) }
        let interval = background == nil ? monitor?.waitMilliseconds ?? -1 : BackgroundProcesses.intervalMilliseconds
        let timeout =
            isCancelled ? ContainerRun.killIntervalMilliseconds : hasStarted ? interval : startIntervalMilliseconds
        guard poll(&requests, nfds_t(requests.count), timeout) >= 0 else { return false }
        let runtime = runtime
        background?.killIfOrphaned(under: runtime)
        var hasEnded = false
        var finished: [Int] = []
        for (request, source) in zip(requests, sources) where request.revents != 0 {
            switch source.0 {
            case .runtime: hasEnded = true
            case .wakeup: break
            case .cancellation: isCancelled = true
            case .output(let index): if forward(index) == nil { finished.append(index) }
            case .input: passInput()
            case .console: takeTerminal()
            case .agent(let socket): agents.accept(from: socket)
            }
        }
        for index in finished.reversed() { streams.outputs.remove(at: index) }
        if !isCancelled, !hasEnded, monitor?.check() == true { isCancelled = true }
        if isCancelled, !hasEnded { kill() }
        return hasEnded
    }

    private func sources(_ commands: InteractiveProcess.Commands) -> [(Source, Int32, Int16)] {
        let readable = Int16(POLLIN)
        var sources: [(Source, Int32, Int16)] = [
            (.runtime, runtime.pidfd.number, readable), (.wakeup, process.descriptor, readable),
        ]
        if !isCancelled { sources.append((.cancellation, cancellation.descriptor, readable)) }
        for (index, output) in streams.outputs.enumerated() where commands.takesOutput || output.stream == nil {
            sources.append((.output(index), output.source.number, readable))
        }
        if commands.hasInput, let input = streams.input { sources.append((.input, input.number, Int16(POLLOUT))) }
        if let console = streams.consoleConnection ?? streams.console?.listener {
            sources.append((.console, console.number, readable))
        }
        return sources + sockets.map { (.agent($0), $0.listener.number, readable) }
    }

    private mutating func apply(_ commands: InteractiveProcess.Commands) {
        if let target { for signal in commands.signals { target.send(signal: signal) } }
        guard streams.console == nil else { return }
        // A terminal has no end of input; it closes when the process exits.
        if commands.isInputOver, !hasTerminal { closeInput() }
        if let wanted = commands.size, wanted != size, let terminal = streams.input?.descriptor {
            try? terminal.resizeTerminal(rows: wanted.rows, columns: wanted.columns)
            size = wanted
        }
    }

    private mutating func takeTerminal() {
        if streams.consoleConnection == nil { streams.consoleConnection = streams.console?.acceptConnection() }
        guard let connection = streams.consoleConnection, connection.isReadable() else { return }
        streams.consoleConnection = nil
        guard let terminal = connection.receiveDescriptor() else { return }
        _ = fcntl(terminal.number, F_SETFL, fcntl(terminal.number, F_GETFL) | O_NONBLOCK)
        streams.console = nil
        streams.input = InputEnd(terminal)
        streams.outputs.append((1, terminal))
        hasTerminal = true
    }

    /// Opens a pidfd as soon as the runtime has written the PID, which could be reused later.
    private mutating func detectStart() {
        guard !hasStarted, let text = FileDescriptor.text(at: pidPath),
            let pid = Int32(text.filter { !$0.isWhitespace })
        else { return }
        hasStarted = true
        target = runtime.child(pid)
        process.started.fulfil(())
    }

    private mutating func kill() {
        cgroup.killAll(startedBy: runtime)
        killAttempts += 1
        if killAttempts == ContainerRun.killAttemptsMax { runtime.kill() }
    }

    private mutating func passInput() {
        guard let input = streams.input else { return }
        var isClosed = false
        process.passInput { bytes in
            let count = write(input.number, bytes, bytes.count)
            if count >= 0 { return count }
            if errno == EAGAIN || errno == EINTR { return 0 }
            isClosed = true
            return nil
        }
        if isClosed { closeInput() }
    }

    private mutating func closeInput() {
        streams.input?.close()
        streams.input = nil
    }

    /// Forwards one chunk and returns its size, or nil at end of file.
    private func forward(_ index: Int) -> Int? {
        let output = streams.outputs[index]
        var piece = [UInt8](repeating: 0, count: Self.pieceBytes)
        let count = read(output.source.number, &piece, piece.count)
        // A terminal fails with EIO once its other side is closed.
        if count < 0 { return errno == EINTR || errno == EAGAIN ? 0 : nil }
        guard count > 0 else { return nil }
        if let stream = output.stream { process.add(ProcessOutput(stream: stream, bytes: Array(piece[..<count]))) }
        return count
    }

    /// Forwards the output that is still buffered after the exit.
    private func drain(_ index: Int) {
        var rest = Self.restBytesMax
        while rest > 0, streams.outputs[index].source.isReadable(), let count = forward(index) { rest -= max(1, count) }
    }
}

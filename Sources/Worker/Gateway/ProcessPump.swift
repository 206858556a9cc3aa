internal import Files
internal import Glibc
internal import Interfaces
internal import Processes
internal import Sockets

/// Carries bytes, signals and sizes between a process in a container and its client until its runtime has ended.
///
/// Blocks its thread.
struct ProcessPump {
    /// Where the process reads and writes.
    struct Streams {
        var input: InputEnd?
        var outputs: [(stream: Int, source: FileDescriptor)] = []
        /// Where the runtime gives the terminal, which then takes the place of the others.
        var console: UnixListener?
    }

    /// What may become ready.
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
    /// Written by the runtime when the process is there.
    let pidPath: String
    let channel: ProcessChannel
    let cancellation: CancellationSignal
    let cgroup: Cgroup
    let sockets: [SSHSocket]
    let accepted: @Sendable (String, FileDescriptor) -> Void
    let started: @Sendable () -> Void
    /// Set for a container's first process, whose pump enforces the limits of the whole container.
    var monitor: ResourceMonitor?
    /// Set for a container without a PID namespace of its own.
    var background: BackgroundProcesses?

    var streams: Streams
    var hasStarted = false
    /// The process itself; nil before it runs, and when it had ended before anybody looked.
    var target: ChildProcess.Grandchild?
    var size: ProcessChannel.TerminalSize?
    var hasTerminal = false
    var isCancelled = false
    var killAttempts = 0

    private static let pieceBytes = 32 << 10
    /// What is read of each stream after the end, when somebody who was left behind still writes.
    private static let restBytesMax = 1 << 20
    /// Between two looks for the pid, and between two attempts to kill, in milliseconds.
    private static let startIntervalMilliseconds: Int32 = 2
    private static let killIntervalMilliseconds: Int32 = 10
    /// Attempts after which the runtime itself is killed.
    private static let killAttemptsMax = 300

    /// Gives the exit code of the runtime, which is the process's own if that ran.
    mutating func run() -> Int32 {
        // A process that has closed its input gives EPIPE, whatever this program does with signals.
        var signals = sigset_t()
        sigemptyset(&signals)
        sigaddset(&signals, SIGPIPE)
        pthread_sigmask(SIG_BLOCK, &signals, nil)
        while !step() {}
        detectStart()
        for index in streams.outputs.indices { drain(index) }
        return runtime.wait()
    }

    /// Waits for something and deals with it; true once the runtime has ended.
    private mutating func step() -> Bool {
        detectStart()
        let commands = channel.commands(takesSignals: hasStarted)
        apply(commands)
        let sources = sources(commands)
        var requests = sources.map { pollfd(fd: $0.1, events: $0.2, revents: 0) }
        let interval = background == nil ? monitor?.waitMilliseconds ?? -1 : BackgroundProcesses.intervalMilliseconds
        let timeout =
            isCancelled ? Self.killIntervalMilliseconds : hasStarted ? interval : Self.startIntervalMilliseconds
        guard poll(&requests, nfds_t(requests.count), timeout) >= 0 else { return false }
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
            case .agent(let socket):
                if let connection = socket.acceptConnection() { accepted(socket.agentID, connection) }
            }
        }
        for index in finished.reversed() { streams.outputs.remove(at: index) }
        if !isCancelled, !hasEnded, monitor?.check() == true { isCancelled = true }
        if isCancelled, !hasEnded { kill() }
        return hasEnded
    }

    private func sources(_ commands: ProcessChannel.Commands) -> [(Source, Int32, Int16)] {
        let readable = Int16(POLLIN)
        var sources: [(Source, Int32, Int16)] = [
            (.runtime, runtime.pidfd.number, readable), (.wakeup, channel.descriptor, readable),
        ]
        if !isCancelled { sources.append((.cancellation, cancellation.descriptor, readable)) }
        if commands.takesOutput {
            sources += streams.outputs.enumerated().map { (.output($0.offset), $0.element.source.number, readable) }
        }
        if commands.hasInput, let input = streams.input { sources.append((.input, input.number, Int16(POLLOUT))) }
        if let console = streams.console { sources.append((.console, console.listener.number, readable)) }
        return sources + sockets.map { (.agent($0), $0.listener.number, readable) }
    }

    private mutating func apply(_ commands: ProcessChannel.Commands) {
        if let target { for signal in commands.signals { target.send(signal: signal) } }
        guard streams.console == nil else { return }
        // A terminal has no end of input: its other side ends it with the process.
        if commands.isInputOver, !hasTerminal { closeInput() }
        if let wanted = commands.size, wanted != size, let terminal = streams.input?.descriptor {
            try? terminal.resizeTerminal(rows: wanted.rows, columns: wanted.columns)
            size = wanted
        }
    }

    private mutating func takeTerminal() {
        guard let terminal = streams.console?.receiveDescriptor() else { return }
        _ = fcntl(terminal.number, F_SETFL, fcntl(terminal.number, F_GETFL) | O_NONBLOCK)
        streams = Streams(input: InputEnd(terminal), outputs: [(1, terminal)])
        hasTerminal = true
    }

    /// Opens the process once the runtime has named it: its number may mean another one later.
    private mutating func detectStart() {
        guard !hasStarted, let text = FileDescriptor.text(at: pidPath),
            let pid = Int32(text.filter { !$0.isWhitespace })
        else { return }
        hasStarted = true
        target = runtime.child(pid)
        started()
    }

    private mutating func kill() {
        cgroup.killAll(startedBy: runtime)
        killAttempts += 1
        if killAttempts == Self.killAttemptsMax { runtime.kill() }
    }

    private mutating func passInput() {
        guard let input = streams.input else { return }
        var isClosed = false
        channel.passInput { bytes in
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

    /// Passes one piece on and gives its size; nil at the end of the stream.
    private func forward(_ index: Int) -> Int? {
        let output = streams.outputs[index]
        var piece = [UInt8](repeating: 0, count: Self.pieceBytes)
        let count = read(output.source.number, &piece, piece.count)
        // A terminal whose other side is closed gives EIO.
        if count < 0 { return errno == EINTR || errno == EAGAIN ? 0 : nil }
        guard count > 0 else { return nil }
        channel.add(ProcessOutput(stream: output.stream, bytes: Array(piece[..<count])))
        return count
    }

    /// What the process wrote last is still in its streams.
    private func drain(_ index: Int) {
        var rest = Self.restBytesMax
        while rest > 0, streams.outputs[index].source.isReadable(), let count = forward(index) { rest -= max(1, count) }
    }
}

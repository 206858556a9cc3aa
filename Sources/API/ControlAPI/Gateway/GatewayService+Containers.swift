internal import FoundationEssentials
internal import GRPCCore
internal import Interfaces
internal import LLB
internal import Protos
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// Gateway containers on results and failed steps of a build (`buildx build --invoke`, debuggers).
extension GatewayService {
    func newContainer(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_NewContainerRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_NewContainerResponse> {
        try await serve(request, context) { message, build, handle in
            guard !message.containerID.isEmpty else { throw BuildError("a container needs an id") }
            let container = try await handle.newContainer(
                ContainerRequest(
                    mounts: message.mounts.map { .init($0, tree: build.tree(of: $0.resultID)) },
                    network: message.network, hostname: message.hostname, extraHosts: message.extraHosts,
                    platform: message.hasPlatform ? message.platform : nil))
            do { try build.add(container, named: message.containerID) } catch {
                try? await container.release()
                throw error
            }
            return .init()
        }
    }

    func releaseContainer(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_ReleaseContainerRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_ReleaseContainerResponse> {
        try await serve(request, context) { message, build, _ in
            try await build.removeContainer(message.containerID).release()
            return .init()
        }
    }

    /// Multiplexes all processes of a client; each message has a process id.
    func execProcess(
        request: StreamingServerRequest<Moby_Buildkit_V1_Frontend_ExecMessage>, context: ServerContext
    ) async throws -> StreamingServerResponse<Moby_Buildkit_V1_Frontend_ExecMessage> {
        let build = try await build(of: request.metadata, context)
        return StreamingServerResponse { [shutdown] writer in
            try await ErrorStatus.translated {
                try await cancelledByClient(context, shutdown) {
                    try await ProcessStream(build: build, writer: writer).run(request.messages)
                }
            }
            return [:]
        }
    }

    func readFileContainer(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_ReadFileRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_ReadFileResponse> {
        try await serve(request, context) { message, build, _ in
            let range = try message.hasRange ? Self.range(message.range) : nil
            let bytes = try await build.container(message.ref).readFile(
                message.filePath, ofMount: Int(message.mountIndex), range: range)
            return .with { $0.data = Data(bytes) }
        }
    }

    func readDirContainer(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_ReadDirRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_ReadDirResponse> {
        try await serve(request, context) { message, build, _ in
            let entries = try await build.container(message.ref).readDirectory(
                message.dirPath, ofMount: Int(message.mountIndex),
                pattern: message.includePattern.isEmpty ? nil : message.includePattern)
            return .with { $0.entries = entries.map(StatMessage.stat) }
        }
    }

    func statFileContainer(
        request: ServerRequest<Moby_Buildkit_V1_Frontend_StatFileRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_Frontend_StatFileResponse> {
        try await serve(request, context) { message, build, _ in
            let stat = try await build.container(message.ref).stat(message.path, ofMount: Int(message.mountIndex))
            return .with { $0.stat = StatMessage.stat(stat) }
        }
    }
}

/// One `ExecProcess` call with the processes that a client has started over it.
///
/// A process that does not read blocks the call once its buffer is full; releasing its container, which is a separate
/// call, unblocks it. The processes end with the call.
struct ProcessStream: Sendable {
    typealias Message = Moby_Buildkit_V1_Frontend_ExecMessage

    /// The exit code of a process that was killed or never started.
    private static let unknownCode: UInt32 = 255
    private static let kill: Int32 = 9

    /// Holds back the messages of running processes while another one starts.
    ///
    /// BuildKit acknowledges a start before the process runs, and its clients rely on that message coming first.
    private final class StartGate: Sendable {
        private let starting = Mutex<Promise<Void>?>(nil)

        func close() { starting.withLock { $0 = Promise() } }
        func open() { starting.withLock { $0.take() }?.fulfil(()) }
        func pass() async throws { try await starting.withLock(\.self)?.value }
    }

    let build: ActiveBuild
    let writer: RPCWriter<Message>
    private let gate = StartGate()

    /// Serves until the client has closed its stream and its processes have ended.
    func run(_ messages: some AsyncSequence<Message, any Error> & Sendable) async throws {
        var processes: [String: any ContainerProcess] = [:]
        defer { for process in processes.values { process.signal(Self.kill) } }
        try await withThrowingDiscardingTaskGroup { group in
            for try await message in messages {
                let id = message.processID
                guard !id.isEmpty else { throw RPCError(code: .invalidArgument, message: "ProcessID required") }
                guard case .init_p(let start) = message.input else {
                    try await build.handle.admit(OptionCheck(message))
                    try await pass(message, to: processes[id])
                    continue
                }
                guard processes[id] == nil else {
                    throw RPCError(code: .alreadyExists, message: "Process \(id) already exists")
                }
                gate.close()
                defer { gate.open() }
                // Clients require `started` as the first message, even if the start failed.
                do {
                    try await build.handle.admit(OptionCheck(message))
                    let process = try await self.start(start)
                    processes[id] = process
                    try await send(id, .started(.init()))
                    group.addTask { try await show(process, id, start) }
                } catch let error where !(error is CancellationError) {
                    try await send(id, .started(.init()))
                    try await send(id, .exit(Self.failure(error)))
                    try await send(id, .done(.init()))
                }
            }
        }
        processes = [:]
    }

    private func start(_ message: Moby_Buildkit_V1_Frontend_InitMessage) async throws -> any ContainerProcess {
        try await build.container(message.containerID).start(
            ProcessRequest(
                meta: message.meta, descriptors: Set(message.fds), hasTerminal: message.tty,
                security: message.security, secrets: message.secretenv))
    }

    private func pass(_ message: Message, to process: (any ContainerProcess)?) async throws(RPCError) {
        guard let process else {
            throw RPCError(code: .notFound, message: "IO for process \"\(message.processID)\" not found")
        }
        switch message.input {
        case .file(let file):
            if !file.data.isEmpty { await process.write(Array(file.data)) }
            if file.eof { process.finishInput() }
        case .resize(let size): process.resize(rows: Int(size.rows), columns: Int(size.cols))
        case .signal(let signal):
            guard let number = SignalName.number(signal.name) else {
                throw RPCError(code: .invalidArgument, message: "Unknown signal \(signal.name)")
            }
            process.signal(number)
        // Only the server sends these.
        case .init_p, .started, .exit, .done, nil: break
        }
    }

    /// Sends a process's output, then its exit status.
    private func show(
        _ process: any ContainerProcess, _ id: String, _ start: Moby_Buildkit_V1_Frontend_InitMessage
    ) async throws {
        while let piece = await process.nextOutput() {
            try await gate.pass()
            try await send(
                id,
                .file(
                    .with {
                        $0.fd = UInt32(piece.stream)
                        $0.data = Data(piece.bytes)
                    }))
        }
        let end = await process.end()
        try await gate.pass()
        try await send(id, .exit(Self.message(of: end)))
        for descriptor in Set(start.fds).intersection([1, 2]).sorted() {
            try await send(
                id,
                .file(
                    .with {
                        $0.fd = descriptor
                        $0.eof = true
                    }))
        }
        try await send(id, .done(.init()))
    }

    private func send(_ id: String, _ input: Message.OneOf_Input) async throws {
        try await writer.write(
            .with {
                $0.processID = id
                $0.input = input
            })
    }

    /// Encodes the end of a process; clients need an error whenever the code is not 0.
    static func message(of end: ProcessEnd) -> Moby_Buildkit_V1_Frontend_ExitMessage {
        switch end {
        case .exited(0): .init()
        case .exited(let code):
            .with {
                $0.code = UInt32(bitPattern: code)
                $0.error = ErrorStatus.status(of: BuildError("exit code: \(code)", exitCode: code))
            }
        case .notStarted(let reason), .killed(let reason): failure(BuildError(reason))
        case .released: failure(CancellationError())
        }
    }

    private static func failure(_ error: any Error) -> Moby_Buildkit_V1_Frontend_ExitMessage {
        .with {
            $0.code = unknownCode
            $0.error = ErrorStatus.status(of: error)
        }
    }
}

/// Maps signal names to Linux's numbers, whatever system the client runs on.
enum SignalName {
    /// In numeric order from 1 (signal(7)).
    private static let names = [
        "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE", "ALRM",
        "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ", "VTALRM", "PROF",
        "WINCH", "IO", "PWR", "SYS",
    ]

    /// The number of a name without `SIG`; nil when there is no such signal.
    static func number(_ name: String) -> Int32? { names.firstIndex(of: name).map { Int32($0 + 1) } }
}

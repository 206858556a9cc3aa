internal import Protos
internal import FoundationEssentials
internal import GRPCCore
internal import Interfaces
internal import SwiftProtobuf
internal import Synchronization

/// One `ExecProcess` call: all processes that a client has started over it.
///
/// A process that reads nothing holds the call up once its buffer is full; releasing its container, which is another
/// call, helps then. With the call end its processes.
struct ProcessStream: Sendable {
    typealias Message = Moby_Buildkit_V1_Frontend_ExecMessage

    /// The code of a process that did not end by itself, or never ran.
    private static let unknownCode: UInt32 = 255
    private static let kill: Int32 = 9

    /// Holds the messages of running processes back while another one starts.
    ///
    /// BuildKit answers a start before the process runs, and its clients count on that answer coming first.
    private final class StartGate: Sendable {
        private let starting = Mutex<Promise<Void>?>(nil)

        func close() { starting.withLock { $0 = Promise() } }
        func open() { starting.withLock { $0.take() }?.fulfil(()) }
        func pass() async throws { try await starting.withLock(\.self)?.value }
    }

    private let build: ActiveBuild
    private let writer: RPCWriter<Message>
    private let gate = StartGate()

    init(build: ActiveBuild, writer: RPCWriter<Message>) {
        self.build = build
        self.writer = writer
    }

    /// Serves until the client says no more and its processes have ended.
    func run(_ messages: some AsyncSequence<Message, any Error> & Sendable) async throws {
        var processes: [String: any ContainerProcess] = [:]
        defer { for process in processes.values { process.signal(Self.kill) } }
        try await withThrowingDiscardingTaskGroup { group in
            for try await message in messages {
                let id = message.processID
                guard !id.isEmpty else { throw RPCError(code: .invalidArgument, message: "ProcessID required") }
                guard case .init_p(let start) = message.input else {
                    try await pass(message, to: processes[id])
                    continue
                }
                guard processes[id] == nil else {
                    throw RPCError(code: .alreadyExists, message: "Process \(id) already exists")
                }
                gate.close()
                defer { gate.open() }
                // Clients take nothing else for the first answer, whatever came of the start.
                do {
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
        // Only we say these.
        case .init_p, .started, .exit, .done, nil: break
        }
    }

    /// Sends what a process writes, then how it ended.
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

    /// The end of a process; clients need an error wherever the code is not 0.
    static func message(of end: ProcessEnd) -> Moby_Buildkit_V1_Frontend_ExitMessage {
        switch end {
        case .exited(0): .init()
        case .exited(let code):
            .with {
                $0.code = UInt32(bitPattern: code)
                $0.error = BuildFailure.status(of: BuildError("exit code: \(code)", exitCode: code))
            }
        case .notStarted(let reason), .killed(let reason): failure(BuildError(reason))
        case .released: failure(CancellationError())
        }
    }

    private static func failure(_ error: any Error) -> Moby_Buildkit_V1_Frontend_ExitMessage {
        .with {
            $0.code = unknownCode
            $0.error = BuildFailure.status(of: error)
        }
    }
}

internal import Files
internal import Interfaces
internal import Synchronization
internal import Tasks

/// A process in a gateway container.
final class InteractiveProcess: ContainerProcess {
    private let channel: ProcessChannel
    private let started = Promise<Void>()
    private let ended = Promise<ProcessEnd>()
    private let thread = Mutex<BlockingThread.Pending<Void>?>(nil)

    init() throws(SystemError) { channel = try ProcessChannel() }

    /// Relays the process's I/O on a dedicated thread; `meaning` converts the runtime's exit code into the outcome.
    func run(
        _ pump: @escaping @Sendable (ProcessChannel, _ started: @escaping @Sendable () -> Void) -> Int32,
        meaning: @escaping @Sendable (Int32) -> ProcessEnd
    ) {
        let pending = BlockingThread.begin { [self] in
            let code = pump(channel) { self.started.fulfil(()) }
            channel.end()
            ended.fulfil(meaning(code))
            started.fulfil(())
        }
        thread.withLock { $0 = pending }
    }

    /// Blocks until the process and its thread have exited.
    func join() { thread.withLock(\.self)?.wait() }

    /// The outcome; nil while the process runs.
    var knownEnd: ProcessEnd? { try? ended.outcome?.get() }
    var hasEnded: Bool { knownEnd != nil }

    /// Waits until the process has started or failed.
    func waitUntilStarted() async { try? await started.value }

    func nextOutput() async -> ProcessOutput? { await channel.nextOutput() }

    /// Waits for the outcome; a cancelled caller gets `.released`.
    func end() async -> ProcessEnd { (try? await ended.value) ?? .released }

    func write(_ bytes: [UInt8]) async { await channel.write(bytes) }

    func finishInput() { channel.finishInput() }

    func resize(rows: Int, columns: Int) {
        channel.resize(to: .init(rows: UInt16(clamping: rows), columns: UInt16(clamping: columns)))
    }

    func signal(_ number: Int32) { channel.signal(number) }
}

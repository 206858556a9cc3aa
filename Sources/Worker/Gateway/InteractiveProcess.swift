internal import Files
internal import Glibc
internal import Interfaces
internal import Processes
internal import Synchronization
internal import Tasks

/// A process in a gateway container, with bounded queues between its client and the thread that relays its I/O.
final class InteractiveProcess: ContainerProcess {
    /// The maximum number of buffered bytes in each direction.
    static let waitingBytesMax = 256 << 10
    /// The maximum number of signals queued before the process starts; further ones are dropped.
    static let signalsMax = 64

    struct TerminalSize: Hashable {
        var rows: UInt16
        var columns: UInt16
    }

    private struct State {
        var input: [UInt8] = []
        var isInputOver = false
        var signals: [Int32] = []
        var size: TerminalSize?
        /// The number of output bytes that the client has not read yet.
        var outputBytes = 0
        var hasEnded = false
        /// Set while the client waits for space in `input`.
        var capacityAvailable: Promise<Void>?
        var isWoken = false
    }

    private let state = Mutex(State())
    private let wakeup: Pipe
    private let output: AsyncStream<ProcessOutput>
    private let outputs: AsyncStream<ProcessOutput>.Continuation
    let started = Promise<Void>()
    private let ended = Promise<ProcessEnd>()
    private let thread = Mutex<BlockingThread.Pending<Void>?>(nil)

    init() throws(SystemError) {
        wakeup = try Pipe()
        (output, outputs) = AsyncStream.makeStream()
    }

    /// Runs `relay` on a dedicated thread; it relays the process's I/O and returns the outcome.
    func run(_ relay: @escaping @Sendable () -> ProcessEnd) {
        let pending = BlockingThread.begin { [self] in
            let outcome = relay()
            closeQueues()
            ended.fulfil(outcome)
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

    // MARK: Called by the client

    /// Waits for the outcome; a cancelled caller gets `.released`.
    func end() async -> ProcessEnd { (try? await ended.value) ?? .released }

    func write(_ bytes: [UInt8]) async {
        var rest = bytes[...]
        while !rest.isEmpty {
            let (taken, capacityAvailable) = state.withLock { state -> (Int, Promise<Void>?) in
                guard !state.hasEnded, !state.isInputOver else { return (rest.count, nil) }
                let count = min(rest.count, Self.waitingBytesMax - state.input.count)
                state.input += rest.prefix(count)
                guard count < rest.count else { return (count, nil) }
                let capacityAvailable = state.capacityAvailable ?? Promise()
                state.capacityAvailable = capacityAvailable
                return (count, capacityAvailable)
            }
            rest = rest.dropFirst(taken)
            wake()
            guard let capacityAvailable else { continue }
            do { try await capacityAvailable.value } catch { return }
        }
    }

    func finishInput() { update { $0.isInputOver = true } }

    func resize(rows: Int, columns: Int) {
        update { $0.size = TerminalSize(rows: UInt16(clamping: rows), columns: UInt16(clamping: columns)) }
    }

    func signal(_ number: Int32) {
        update { state in
            if state.signals.count < Self.signalsMax { state.signals.append(number) }
        }
    }

    func nextOutput() async -> ProcessOutput? {
        var iterator = output.makeAsyncIterator()
        guard let piece = await iterator.next() else { return nil }
        update { $0.outputBytes -= piece.bytes.count }
        return piece
    }

    private func update(_ change: (inout State) -> Void) {
        state.withLock { change(&$0) }
        wake()
    }

    /// Makes `descriptor` readable; it writes only if no wakeup is pending, so it never blocks.
    private func wake() {
        let isFirst = state.withLock { state in !exchange(&state.isWoken, with: true) && !state.hasEnded }
        if isFirst { try? wakeup.writing.writeAll([0], name: "bell") }
    }

    // MARK: Called by the relay thread

    /// Readable when the client has changed the state.
    var descriptor: Int32 { wakeup.reading.number }

    /// The pending requests of the client.
    struct Commands {
        var signals: [Int32]
        var size: TerminalSize?
        var hasInput: Bool
        /// Whether the client has closed the input and all of it has been written.
        var isInputOver: Bool
        /// Whether the output buffer has space.
        var takesOutput: Bool
    }

    /// Clears the wakeup and returns the pending requests; signals stay queued unless `takesSignals`.
    func commands(takesSignals: Bool) -> Commands {
        var byte: UInt8 = 0
        // The pipe holds at most one byte.
        if read(descriptor, &byte, 1) > 0 { state.withLock { $0.isWoken = false } }
        return state.withLock { state in
            Commands(
                signals: takesSignals ? exchange(&state.signals, with: []) : [], size: state.size,
                hasInput: !state.input.isEmpty,
                isInputOver: state.isInputOver && state.input.isEmpty,
                takesOutput: state.outputBytes < Self.waitingBytesMax)
        }
    }

    /// Passes the buffered input to `body`, which returns the number of bytes written, or nil if the process closed its
    /// input.
    func passInput(_ body: ([UInt8]) -> Int?) {
        let capacityAvailable = state.withLock { state -> Promise<Void>? in
            if let count = body(state.input) {
                state.input.removeFirst(count)
            } else {
                state.input = []
                state.isInputOver = true
            }
            guard state.input.count < Self.waitingBytesMax else { return nil }
            return state.capacityAvailable.take()
        }
        capacityAvailable?.fulfil(())
    }

    func add(_ piece: ProcessOutput) {
        state.withLock { $0.outputBytes += piece.bytes.count }
        if case .terminated = outputs.yield(piece) { state.withLock { $0.outputBytes -= piece.bytes.count } }
    }

    /// Closes the queues in both directions.
    private func closeQueues() {
        let capacityAvailable = state.withLock { state in
            state.hasEnded = true
            state.input = []
            return state.capacityAvailable.take()
        }
        capacityAvailable?.fulfil(())
        outputs.finish()
    }
}

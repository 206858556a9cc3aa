internal import Files
internal import Glibc
internal import Interfaces
internal import Processes
internal import Synchronization

/// What the client of a process and the thread that carries its bytes tell each other; all that waits here is bounded.
final class ProcessChannel: Sendable {
    /// Bytes that may wait for a process which does not read, and for a client which does not.
    static let waitingBytesMax = 256 << 10
    /// Signals that may wait for a process that does not run yet; more are dropped.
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
        /// Given to the client's stream and not yet taken from it.
        var outputBytes = 0
        var hasEnded = false
        /// There while the client waits for room in `input`.
        var capacityAvailable: Promise<Void>?
        var isWoken = false
    }

    private let state = Mutex(State())
    private let wakeup: Pipe
    private let output: AsyncStream<ProcessOutput>
    private let outputs: AsyncStream<ProcessOutput>.Continuation

    init() throws(SystemError) {
        wakeup = try Pipe()
        (output, outputs) = AsyncStream.makeStream()
    }

    // MARK: The client's side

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

    func resize(to size: TerminalSize) { update { $0.size = size } }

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

    /// Makes `descriptor` readable; a bell that rings already is left alone, so that this never blocks.
    private func wake() {
        let isFirst = state.withLock { state in
            defer { state.isWoken = true }
            return !state.isWoken && !state.hasEnded
        }
        if isFirst { try? wakeup.writing.writeAll([0], name: "bell") }
    }

    // MARK: The thread's side

    /// Readable when the client has said something.
    var descriptor: Int32 { wakeup.reading.number }

    /// What the process is to be told now.
    struct Commands {
        var signals: [Int32]
        var size: TerminalSize?
        var hasInput: Bool
        /// All input was taken, and no more comes.
        var isInputOver: Bool
        /// Whether the client's stream takes more output.
        var takesOutput: Bool
    }

    /// Silences the bell and gives what waits; signals stay unless `takesSignals`.
    func commands(takesSignals: Bool) -> Commands {
        var byte: UInt8 = 0
        // One byte at most is in the pipe.
        if read(descriptor, &byte, 1) > 0 { state.withLock { $0.isWoken = false } }
        return state.withLock { state in
            defer {
                if takesSignals { state.signals = [] }
            }
            return Commands(
                signals: takesSignals ? state.signals : [], size: state.size, hasInput: !state.input.isEmpty,
                isInputOver: state.isInputOver && state.input.isEmpty,
                takesOutput: state.outputBytes < Self.waitingBytesMax)
        }
    }

    /// Lets `body` write what waits; it says how many bytes it got rid of, nil when the process reads no more.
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

    /// Nothing more is carried.
    func end() {
        let capacityAvailable = state.withLock { state in
            state.hasEnded = true
            state.input = []
            return state.capacityAvailable.take()
        }
        capacityAvailable?.fulfil(())
        outputs.finish()
    }
}

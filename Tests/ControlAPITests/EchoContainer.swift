import Interfaces
import LLB
import Synchronization
import Tasks

/// A container in which each process echoes its input.
///
/// Starting `killall` is slow, and ends the other processes.
final class EchoContainer: BuildContainer {
    private let processes = Mutex<[EchoProcess]>([])

    func start(_ request: ProcessRequest) async throws -> any ContainerProcess {
        guard !request.meta.args.isEmpty else { throw BuildError("a process needs at least one argument") }
        if request.meta.args == ["killall"] {
            for process in processes.withLock(\.self) { process.signal(15) }
            for _ in 0..<2_000 { await Task.yield() }
        }
        let process = EchoProcess()
        processes.withLock { $0.append(process) }
        return process
    }
    func readFile(_ path: String, ofMount index: Int, range: Range<Int64>?) async throws -> [UInt8] {
        Array("\(index) \(path)".utf8)
    }
    func stat(_ path: String, ofMount index: Int) async throws -> FileStat { FileStat(path: path, mode: 0o100644) }
    func readDirectory(_ path: String, ofMount index: Int, pattern: String?) async throws -> [FileStat] { [] }
    func release() async throws {}
}

/// Exits with 0 at the end of its input, unless a signal ends it first.
final class EchoProcess: ContainerProcess {
    private let bytes: AsyncStream<ProcessOutput>
    private let sink: AsyncStream<ProcessOutput>.Continuation
    private let ended = Promise<ProcessEnd>()

    init() { (bytes, sink) = AsyncStream.makeStream() }

    func nextOutput() async -> ProcessOutput? {
        var iterator = bytes.makeAsyncIterator()
        return await iterator.next()
    }
    func end() async -> ProcessEnd { (try? await ended.value) ?? .released }
    func write(_ bytes: [UInt8]) async { sink.yield(ProcessOutput(stream: 1, bytes: bytes)) }
    func finishInput() { finish(.exited(0)) }
    func resize(rows: Int, columns: Int) {}
    func signal(_ number: Int32) { finish(.exited(128 + number)) }

    private func finish(_ end: ProcessEnd) {
        ended.fulfil(end)
        sink.finish()
    }
}

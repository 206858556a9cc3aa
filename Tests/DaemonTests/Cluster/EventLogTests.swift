import Admission
import Interfaces
import OCI
import Testing

@testable import Coordinator
@testable import Daemon

@Suite struct EventLogTests {
    private static func event(_ number: Int) -> BuildEvent {
        .warning(BuildWarning(vertex: Digest.of([1]), short: "\(number)"))
    }

    private static func numbers(_ events: AsyncStream<BuildEvent>) async -> [Int] {
        var numbers: [Int] = []
        for await event in events {
            if case .warning(let warning) = event, let number = Int(warning.short) { numbers.append(number) }
        }
        return numbers
    }

    @Test func `subscribers receive all events in order, whether they join early, late or after the end`() async {
        let log = EventLog()
        let early = log.events()
        for number in 0..<100 { log.append(Self.event(number)) }
        let late = log.events()
        for number in 100..<200 { log.append(Self.event(number)) }
        log.end()
        log.append(Self.event(200))
        for listener in [early, late, log.events()] {
            #expect(await Self.numbers(listener) == Array(0..<200))
        }
    }

    @Test func `a log stays within its share of memory, and keeps its end`() async {
        let pool = ResourcePool(of: "bytes", capacity: 1 << 20)
        let log = EventLog(share: pool.share(of: .root))
        for number in UInt8(0)..<100 {
            let bytes = [UInt8](repeating: number, count: 64 << 10)
            log.append(.log(VertexLog(vertex: .of([1]), timestamp: 1, stream: 1, bytes: bytes)))
        }
        log.end()
        var kept: [UInt8] = []
        for await case .log(let chunk) in log.events() { kept += chunk.bytes.prefix(1) }
        #expect(kept.count <= 21 && kept.last == 99 && pool.total > 0)
    }

    @Test func `an oversized log drops its oldest output, but never its end or a vertex's state`() async {
        let log = EventLog(detailsMax: 100, logBytesMax: 1 << 20)
        let vertex = Digest.of([1])
        var reader = log.events().makeAsyncIterator()
        var read: [String] = []
        log.append(.vertex(VertexProgress(digest: vertex, inputs: [], name: "RUN x")))
        _ = await reader.next()
        for number in 0..<1_000 {
            log.append(.log(VertexLog(vertex: vertex, timestamp: 1, stream: 1, bytes: Array("\(number)\n".utf8))))
            if case .log(let log)? = await reader.next() { read.append(String(decoding: log.bytes, as: UTF8.self)) }
        }
        log.end()
        // A subscriber that keeps up misses nothing.
        #expect(read == (0..<1_000).map { "\($0)\n" })
        var states = 0
        var late: [String] = []
        for await event in log.events() {
            if case .vertex = event { states += 1 }
            if case .log(let log) = event { late.append(String(decoding: log.bytes, as: UTF8.self)) }
        }
        #expect(states == 1)
        #expect(late.first == String(decoding: EventLog.truncationNotice, as: UTF8.self))
        #expect((50...101).contains(late.count))
        #expect(late.suffix(40) == (960..<1_000).map { "\($0)\n" }[...])
    }

    @Test func `subscribers see the same order when several tasks append`() async {
        let log = EventLog()
        async let first = Self.numbers(log.events())
        async let second = Self.numbers(log.events())
        await withTaskGroup(of: Void.self) { group in
            for start in 0..<4 {
                group.addTask {
                    for number in 0..<500 { log.append(Self.event(start * 500 + number)) }
                }
            }
        }
        log.end()
        let (one, other) = await (first, second)
        #expect(one == other)
        #expect(one.sorted() == Array(0..<2_000))
    }

    // Cancelling a listener holds the lock of its task and ends its stream; appending resumes that task.
    @Test(.timeLimit(.minutes(1))) func `cancelling a subscriber while events are appended does not deadlock`() async {
        for round in 0..<3_000 {
            let log = EventLog()
            let listener = Task { for await _ in log.events() {} }
            let writer = Task.detached {
                for number in 0..<20 {
                    log.append(Self.event(number))
                    // Lets the listener wait again, so that the next event resumes it.
                    if number.isMultiple(of: 4) { await Task.yield() }
                }
            }
            for _ in 0..<(round % 7) { await Task.yield() }
            listener.cancel()
            await listener.value
            await writer.value
        }
    }
}

internal import Dispatch
internal import Glibc

/// Signals as something to wait for.
enum Signals {
    /// Calls `arrived` for each of the signals, with the count so far, until the task is cancelled.
    static func each(of numbers: [Int32], _ arrived: (Int) -> Void) async {
        let (arrivals, continuation) = AsyncStream.makeStream(of: Void.self)
        let sources = numbers.map { number in
            // The default action would end the process before the source hears of it.
            signal(number, SIG_IGN)
            let source = DispatchSource.makeSignalSource(signal: number, queue: .global())
            source.setEventHandler { continuation.yield() }
            source.resume()
            return source
        }
        defer { for source in sources { source.cancel() } }
        var count = 0
        for await _ in arrivals {
            count += 1
            arrived(count)
        }
    }
}

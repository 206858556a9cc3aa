internal import Dispatch
internal import Glibc
internal import Synchronization

/// SIGINT and SIGTERM of a command, one watch at a time.
///
/// Dispatch's sources for signals begin to work some time after they are made, and a signal in between is lost. A handler
/// that writes to a pipe works at once.
final class Interrupts {
    private static let signals = [SIGINT, SIGTERM]
    private static let ends: (reading: Int32, writing: Int32) = {
        var ends: [Int32] = [-1, -1]
        socketpair(AF_UNIX, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue | SOCK_NONBLOCK.rawValue), 0, &ends)
        return (ends[0], ends[1])
    }()

    private let source: any DispatchSourceRead

    /// Calls `arrived` for each signal from now on, with the count so far.
    init(counting arrived: @escaping @Sendable (Int) -> Void) {
        source = DispatchSource.makeReadSource(fileDescriptor: Self.ends.reading, queue: .global())
        let count = Atomic(0)
        source.setEventHandler {
            var byte: UInt8 = 0
            while read(Self.ends.reading, &byte, 1) == 1 { arrived(count.add(1, ordering: .relaxed).newValue) }
        }
        source.resume()
        for number in Self.signals {
            signal(number) { _ in
                var (byte, code) = (UInt8(0), errno)
                _ = write(Interrupts.ends.writing, &byte, 1)
                swap(&errno, &code)
            }
        }
    }

    /// The first signal cancels, the second one quits at once.
    convenience init(_ cancel: @escaping @Sendable () -> Void) {
        self.init(counting: { if $0 == 1 { cancel() } else { _exit(ExitStatus.cancelled) } })
    }

    /// From now on the signals do nothing.
    func ignore() { source.cancel() }

    /// From now on each of them ends the process, as without this.
    func stop() {
        ignore()
        for number in Self.signals { signal(number, SIG_DFL) }
    }
}

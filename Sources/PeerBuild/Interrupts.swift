internal import Dispatch
internal import Glibc
internal import Synchronization

/// Handles SIGINT and SIGTERM.
///
/// Only one instance may be active at a time.
///
/// Dispatch's signal sources become active some time after their creation, and lose signals until then. A handler that
/// writes to a pipe is active at once.
final class Interrupts {
    private static let signals = [SIGINT, SIGTERM]
    private static let ends: (reading: Int32, writing: Int32) = {
        var ends: [Int32] = [-1, -1]
        socketpair(AF_UNIX, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue | SOCK_NONBLOCK.rawValue), 0, &ends)
        return (ends[0], ends[1])
    }()

    private let source: any DispatchSourceRead

    /// Calls `arrived` for each signal, with the number of signals so far.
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

    /// Calls `cancel` on the first signal, and exits on the second.
    convenience init(_ cancel: @escaping @Sendable () -> Void) {
        self.init(counting: { if $0 == 1 { cancel() } else { _exit(ExitStatus.cancelled) } })
    }

    /// Ignores further signals.
    func ignore() { source.cancel() }

    /// Restores the default signal handling.
    func stop() {
        ignore()
        for number in Self.signals { signal(number, SIG_DFL) }
    }
}

package import Files

/// Notifies a thread that polls descriptors that its task was cancelled.
package final class CancellationSignal: Sendable {
    private let pipe: Pipe

    package init() throws(SystemError) { pipe = try Pipe() }

    /// A descriptor that stays readable once the signal has been raised.
    package var descriptor: Int32 { pipe.reading.number }

    /// Wakes all threads that poll `descriptor`; further calls do nothing.
    package func raise() { pipe.closeWriting() }

    package var isRaised: Bool { pipe.reading.isReadable() }
}

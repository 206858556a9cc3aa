package import Files

/// Tells a thread that polls descriptors that its task was cancelled.
package final class CancellationSignal: Sendable {
    private let pipe: Pipe

    /// Makes a signal that is not raised.
    package init() throws(SystemError) { pipe = try Pipe() }

    /// Readable (end of file) for ever once the signal was raised.
    package var descriptor: Int32 { pipe.reading.number }

    /// Wakes all threads that poll `descriptor`; again does nothing.
    package func raise() { pipe.closeWriting() }

    package var isRaised: Bool { pipe.reading.isReadable() }
}

/// A two-way byte stream, such as a connection to an SSH agent.
package protocol ByteDuplex: AnyObject, Sendable {
    /// The next bytes; nil at the end.
    func read() async throws -> [UInt8]?
    func write(_ bytes: [UInt8]) async throws
    /// Closes the writing direction.
    func finishWriting() async
    func close()
}

/// A destination of bytes; `write` waits while the receiver is slower.
package protocol ByteSink: Sendable {
    func write(_ bytes: [UInt8]) async throws
}

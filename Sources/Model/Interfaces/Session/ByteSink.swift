/// Where bytes go, one piece after the other; `write` waits while the receiver is slower.
package protocol ByteSink: Sendable {
    func write(_ bytes: [UInt8]) async throws
}

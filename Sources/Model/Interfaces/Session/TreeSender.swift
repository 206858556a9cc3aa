/// Sends trees in the protocol of `relayDirectory`, one packet a piece: from a node that is not the client's own.
package protocol TreeSender: Sendable {
    func send(
        _ directory: SentDirectory, to client: any ByteDuplex, progress: @escaping @Sendable (_ bytes: Int64) -> Void
    ) async throws
}

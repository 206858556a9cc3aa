/// Builds that run, for others than their own clients: those of one node, or those of the whole cluster.
package protocol RunningBuilds: Sendable {
    /// Takes the next piece of a build's log, in the form that its record keeps.
    typealias LogWriter = @Sendable ([UInt8]) async throws -> Void

    /// Writes a build's log from its beginning, and returns when the build has ended and has its record.
    ///
    /// A build that has lost a home goes on under its reference at another one; `created`, of its `HistoryEntry`, says which
    /// of them is meant.
    ///
    /// - Throws: when no home has that build or its home is lost, and what `write` throws.
    func follow(_ reference: String, created: Int64, _ write: @escaping LogWriter) async throws

    /// Tells each home that leads a build of that reference to cancel it; the build's record says what came of that.
    func cancel(_ reference: String) async
}

/// The running builds of all nodes.
package protocol ClusterBuilds: RunningBuilds {
    /// Names those of this node, and the addresses at which it listens for clients, once, before it serves them.
    func include(_ own: any RunningBuilds, at addresses: [String])

    /// Stops the steps that go on for a build without a home, at all nodes; false when there are none.
    func stopOrphans(of reference: String) async -> Bool

    /// Where some other nodes in service listen for clients, each address with the id of its node.
    func otherCoordinators() async -> [(id: String, address: String)]
}

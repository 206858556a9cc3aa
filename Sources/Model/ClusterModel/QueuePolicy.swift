/// What happens to a service's bulk stream when the node already serves its maximum number of transfers.
package enum QueuePolicy: Hashable, Sendable {
    /// It waits for its turn, unless the caller times out first.
    case silent
    /// It waits for its turn, and the caller gets this message at once and then periodically.
    case keepalive([UInt8])
    /// It is served at once and does not count, which is required for a handler that waits for other transfers.
    case exempt
}

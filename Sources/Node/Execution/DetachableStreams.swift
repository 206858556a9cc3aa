internal import ClusterModel
internal import Synchronization

/// Ends the streams on which other nodes run steps for this one; when this node stops, it leaves them to break with its
/// links.
///
/// So the steps go on there for a while, as they do when a home dies: the builds may come back by another node.
package final class DetachableStreams: Sendable {
    /// Nil while the node goes on.
    private let left = Mutex<[any PeerStream]?>(nil)

    /// The node begins to stop.
    package func begin() { left.withLock { $0 = $0 ?? [] } }

    /// Lets go of a stream whose step this node no longer waits for.
    func end(_ stream: any PeerStream) {
        let isLeft = left.withLock { left in
            // Whoever lets go of the last reference ends the stream.
            left?.append(stream)
            return left != nil
        }
        if !isLeft { stream.reset() }
    }
}

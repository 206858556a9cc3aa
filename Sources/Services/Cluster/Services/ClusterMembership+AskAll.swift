package import ClusterModel
internal import Gossip
package import SwiftProtobuf
internal import Tasks

extension ClusterMembership {
    /// Calls every peer that is up, or those `among` some, until it has answered or gossip has declared it dead.
    ///
    /// - Returns: the answers, and the names of the peers that have stayed up without one.
    /// - Throws: `CancellationError`.
    package func askAll<Response: Message>(
        _ service: PeerService, _ request: some Message, among peers: Set<PeerID>? = nil
    ) async throws -> (answers: [PeerID: Response], silent: [String]) {
        // Longer than gossip takes to declare a member dead.
        let deadline: Duration = clock.elapsed + .seconds(30)
        var answers: [PeerID: Response] = [:]
        while true {
            let pending: [PeerID] = upPeers.map(\.id).filter { answers[$0] == nil && peers?.contains($0) ?? true }
            guard !pending.isEmpty, clock.elapsed < deadline else { return (answers, pending.map(name(of:)).sorted()) }
            let responses: [Response?] = await pending.concurrentMap { try? await self.call(service, at: $0, request) }
            for (peer, response) in zip(pending, responses) { answers[peer] = response }
            if responses.contains(where: { $0 == nil }) { try await clock.sleep(for: .milliseconds(250)) }
        }
    }
}

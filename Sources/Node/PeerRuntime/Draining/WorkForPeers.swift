internal import ClusterModel
internal import Peers
internal import Synchronization

/// The steps and pushes that other nodes have this node do: a drain waits for them.
final class WorkForPeers: Sendable {
    private struct State {
        var streams: [UInt64: (service: PeerService, stream: any PeerStream)] = [:]
        var last: UInt64 = 0
    }

    /// Pulls of layers are not among them: a puller goes on at another holder.
    private static let services: Set<PeerService> = [.execute, .export, .attestedExport, .cachePush]

    private let state = Mutex(State())

    var count: Int { state.withLock { $0.streams.count } }

    /// Counts the call, if it is such work, while `body` serves it.
    func during(_ service: PeerService, on stream: any PeerStream, _ body: () async throws -> Void) async throws {
        guard Self.services.contains(service) else { return try await body() }
        let number = state.withLock { state in
            state.last += 1
            state.streams[state.last] = (service, stream)
            return state.last
        }
        defer { state.withLock { $0.streams[number] = nil } }
        try await body()
    }

    /// Ends the streams of all steps: their homes place them at other nodes.
    func moveSteps() {
        for (service, stream) in state.withLock({ Array($0.streams.values) }) where service == .execute {
            stream.reset()
        }
    }
}

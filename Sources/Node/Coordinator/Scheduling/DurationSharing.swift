package import Cluster
internal import ClusterModel
internal import Gossip
internal import LLB
internal import OCI
internal import Scheduler
internal import Solver
internal import SwiftProtobuf

/// Shares step durations with the nodes that own their estimates; the shell of `EstimateOwners`.
package actor DurationSharing {
    private let scheduler: SchedulerShell
    private let dialer: any PeerDialer
    private let jobs: TaskRegistry
    private var owners = EstimateOwners()

    init(scheduler: SchedulerShell, dialer: any PeerDialer, jobs: TaskRegistry) {
        self.scheduler = scheduler
        self.dialer = dialer
        self.jobs = jobs
    }

    /// Sends a step's duration to its owner in the background, without retries.
    nonisolated func publish(_ name: String, seconds: Double) {
        jobs.start { [dialer] in
            let (name, members) = (RunTimeEstimates.normalize(name), dialer.livePeers.map(\.id) + [dialer.selfID])
            guard let owner = EstimateOwners.owner(of: name, among: members), owner != dialer.selfID else { return }
            _ = try? await PeerClient(dialer: dialer).times(observed: [name: seconds], wanted: [], at: owner)
        }
    }

    /// Fetches the estimates of these coarse names from their owners; false if none responds with one in time.
    func learn(_ names: [String]) async -> Bool {
        let calls = PeerClient(dialer: dialer)
        let queries = owners.queries(for: names, coordinator: dialer.selfID, peers: dialer.livePeers.map(\.id))
        return await withTaskGroup(of: Bool.self) { [scheduler] group in
            for (owner, names) in queries {
                group.addTask {
                    let known = (try? await calls.times(observed: [:], wanted: names, at: owner)) ?? [:]
                    for name in names { if let seconds = known[name] { await scheduler.ran(name, seconds: seconds) } }
                    return !known.isEmpty
                }
            }
            return await group.reduce(false) { $0 || $1 }
        }
    }

    /// Serves the peer service `times`.
    package func serve(_ request: Peerbuild_Peer_V1_TimesRequest) async throws -> Peerbuild_Peer_V1_TimesResponse {
        let count = request.observed.count + request.wanted.count
        guard count <= EstimateOwners.namesMax else { throw PeerCallError.malformed("\(count) names of steps") }
        for (name, seconds) in request.observed { await scheduler.ran(name, seconds: seconds) }
        var answer = Peerbuild_Peer_V1_TimesResponse()
        answer.known = await scheduler.known(request.wanted)
        return answer
    }
}

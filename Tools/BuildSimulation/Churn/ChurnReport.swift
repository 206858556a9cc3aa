internal import GoFormats
package import Simulation

/// The load of a node on a schedule of builds and replacements; the protocols are simulated one after another.
package struct ChurnReport: Sendable {
    /// The assumed size of a request or reply of `BuildCalls`, whose cores do not encode their messages.
    private static let callMessageBytes = 200

    /// The average load of a node, by protocol.
    package let loads: [(name: String, load: NodeLoad)]
    package let maps: MapChurnExperiment.Report
    /// The reads of a map that have missed a finished write.
    package let violations: [String]

    /// Runs the simulations.
    package init(_ schedule: ChurnSchedule) throws {
        func load(calls: Int) -> NodeLoad {
            schedule.load(messages: 2 * calls, bytes: 2 * calls * Self.callMessageBytes)
        }
        let (calls, gossip) = (BuildCalls(schedule), try schedule.gossipLoad())
        maps = MapChurnExperiment(schedule).run()
        loads = [
            ("gossip", gossip), ("cacheMap", try schedule.gossipLoad(with: calls.additions) - gossip),
            ("replicatedMaps", maps.load), ("cacheMounts", load(calls: calls.mounts)),
            ("placement", load(calls: calls.placement)), ("claims", load(calls: calls.claims)),
            ("estimates", load(calls: calls.estimates)),
        ]
        violations = maps.staleReads > 0 ? ["\(maps.staleReads) stale reads of maps"] : []
    }

    package var total: NodeLoad { loads.reduce(.zero) { $0 + $1.load } }

    package var json: String {
        let byProtocol = loads.map { JSONValue(["protocol": $0.name, "load": $0.load.json]) }
        return JSONValue([
            "builds": maps.builds, "perNodeAndSecond": total.json, "byProtocol": byProtocol,
            "replicatedMapsAtBusiestNode": maps.busiest.json,
            "knownEverywhereSeconds": maps.knownEverywhereSeconds?.json ?? JSONValue.null,
            "waitSeconds": maps.waitSeconds, "invariantViolations": violations,
        ]).text
    }
}

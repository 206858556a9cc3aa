internal import CacheMap
internal import ClusterModel
internal import GoFormats

/// The measurements of a `CacheMapExperiment`.
package struct CacheMapReport: Sendable {
    /// The traffic per node and second.
    struct Traffic: Sendable {
        var datagrams = 0.0
        /// The plaintext bytes of datagrams.
        var bytes = 0.0
        var streamBytes = 0.0

        /// All bytes, including the envelope and the IP and UDP headers.
        var wireBytes: Double { bytes + datagrams * Double(Self.overhead) + streamBytes }
        /// XChaCha20-Poly1305's header and tag, IPv4, UDP.
        private static let overhead = 52 + 28
    }

    let experiment: CacheMapExperiment
    var formedAfter: Duration?
    var wholeDigestBytes = 0
    var quiet = Traffic()
    var busy = Traffic()
    var collected = 0
    var removedStillSeen = CacheMapChecker.RemovedKeys()
    /// The time from healing a partition until all nodes knew the keys of both halves; nil without a partition, or if
    /// they never did.
    var healedAfter: Duration?
    var settledAfter: Duration?
    var falseHits = CacheMapChecker.FalseHits()
    /// For each watched key, the time at which each node learned of it, and the number of nodes.
    var spread: [(known: [Duration], nodes: Int)] = []
    var counters: [MapCounters] = []
    package internal(set) var violations: [String] = []
    package internal(set) var traceHash: UInt64 = 0

    init(experiment: CacheMapExperiment) { self.experiment = experiment }

    /// Returns the seconds until `percent` of the nodes knew each watched key; nil for a key that never got that far.
    private func seconds(_ percent: Int) -> [Double?] {
        spread.map { known, nodes in
            let wanted = (nodes * percent + 99) / 100
            return known.count >= wanted && wanted > 0 ? known.sorted()[wanted - 1].inSeconds : nil
        }
    }

    private func spreadJSON(_ percent: Int) -> JSONValue {
        let all = seconds(percent)
        let reached = all.compactMap(\.self).sorted()
        return JSONValue([
            "mean": reached.isEmpty ? JSONValue.null : .number(reached.reduce(0, +) / Double(reached.count)),
            "worst": reached.last?.json ?? JSONValue.null,
            "keys": all.count, "keysThatNeverGotThere": all.count - reached.count,
        ])
    }

    private func trafficJSON(_ traffic: Traffic) -> JSONValue {
        JSONValue([
            "wireBytes": traffic.wireBytes, "datagrams": traffic.datagrams,
            "streamBytes": traffic.streamBytes,
        ])
    }

    private func falseHitsJSON(_ hits: CacheMapChecker.FalseHits) -> JSONValue {
        JSONValue([
            "asked": hits.asked, "hits": hits.hits,
            "rate": hits.rate, "promised": hits.promisedRate,
            "ratio": hits.promised == 0 ? JSONValue.null : .number(Double(hits.hits) / hits.promised),
        ])
    }

    private var removedJSON: JSONValue {
        JSONValue([
            "asked": removedStillSeen.asked, "hits": removedStillSeen.hits,
            "rate": removedStillSeen.rate, "replicas": removedStillSeen.replicas,
            "lateReplicas": removedStillSeen.late,
        ])
    }

    private func sum(_ counter: KeyPath<MapCounters, UInt64>) -> JSONValue {
        .number(Double(counters.reduce(0) { $0 + $1[keyPath: counter] }))
    }

    package var json: String {
        let sizes = BitsPerKey(keys: max(1_000, experiment.keys), packetLimit: experiment.packetLimit)
        return JSONValue([
            "nodes": experiment.nodes, "keysPerNode": experiment.keys,
            "newKeysPerSecondAndNode": experiment.rate,
            "gcPercent": experiment.gcPercent,
            "lossPercent": experiment.lossPercent, "seed": experiment.seed,
            "packetLimit": experiment.packetLimit,
            "cutPeriods": experiment.cutPeriods,
            "healedSeconds": healedAfter?.inSeconds.json ?? JSONValue.null,
            "restarts": experiment.restarts,
            "formedSeconds": formedAfter?.inSeconds.json ?? JSONValue.null,
            "formationStreamBytesPerNode": Double(wholeDigestBytes) / Double(max(1, experiment.nodes)),
            "spreadSeconds99": spreadJSON(99), "spreadSeconds100": spreadJSON(100),
            "falseHits": falseHitsJSON(falseHits),
            "keysCollected": collected,
            "removedStillSeenAfter3Periods": removedJSON,
            "settledSeconds": settledAfter?.inSeconds.json ?? JSONValue.null,
            "bytesPerNodeAndSecond": JSONValue(["quiet": trafficJSON(quiet), "load": trafficJSON(busy)]),
            "bitsPerKey": sizes.json,
            "counters": JSONValue([
                "deltasPublished": sum(\.deltasPublished), "gaps": sum(\.gaps), "fetches": sum(\.fetches),
                "fetchesFailed": sum(\.fetchesFailed), "wholeDigests": sum(\.wholeDigests),
                "rootDifferences": sum(\.rootDifferences), "damaged": sum(\.damaged),
                "malformed": sum(\.malformed), "refused": sum(\.refused),
            ]),
            "invariantViolations": violations,
            "traceHash": String(traceHash, radix: 16),
        ]).text
    }
}

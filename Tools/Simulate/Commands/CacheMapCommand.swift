internal import ArgumentParser
internal import CacheMap
internal import GoFormats
internal import Simulation

extension DigestPage.Encoding: ExpressibleByArgument {}

/// `simulate cachemap`: measures how fast new keys spread, how often digests give false hits, and their traffic.
struct CacheMapCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "cachemap", abstract: "Measure the spread, false hits, GC and traffic of cache maps")

    enum Format: String, ExpressibleByArgument, CaseIterable { case json }

    @Option(help: "Number of nodes (2 to 4096)") var nodes = 64
    @Option(help: "Initial keys per node") var keys = 1_000
    @Option(help: "New keys per second and node") var rate = 1.0
    @Option(help: "Percentage of its keys that one node in eight evicts") var gc = 20
    @Option(help: "Datagram loss in percent") var loss = 0
    @Option(help: "Seconds under load") var seconds = 20
    @Option(help: "Partition the cluster into halves for this many periods while all nodes add keys") var cut = 0
    @Option(help: "Number of nodes that crash and restart, one at a time") var restart = 0
    @Option(help: "Seed to run") var seed: UInt64 = 1
    @Option(help: "Maximum packet size in bytes (512 to 1400)") var packetLimit = 1_200
    @Option(help: "Page encoding (smaller, bloom, rice)") var encoding = DigestPage.Encoding.smaller
    @Flag(help: "Only measure the time to look up 100 keys") var lookup = false
    @Option(help: "Output format") var format = Format.json

    func validate() throws {
        guard (2...4_096).contains(nodes) else { throw ValidationError("--nodes is \(nodes); it must be 2 to 4096") }
        guard (0...1_000_000).contains(keys) else {
            throw ValidationError("--keys is \(keys); it must be 0 to 1000000")
        }
        guard (0...1_000).contains(rate) else { throw ValidationError("--rate is \(rate); it must be 0 to 1000") }
        guard (0...100).contains(gc) else { throw ValidationError("--gc is \(gc); it must be 0 to 100") }
        guard (0...90).contains(loss) else { throw ValidationError("--loss is \(loss); it must be 0 to 90") }
        guard (0...3_600).contains(seconds) else {
            throw ValidationError("--seconds is \(seconds); it must be 0 to 3600")
        }
        guard (0...3_600).contains(cut) else { throw ValidationError("--cut is \(cut); it must be 0 to 3600") }
        guard (0..<nodes).contains(restart) else {
            throw ValidationError("--restart is \(restart); it must be 0 to \(nodes - 1)")
        }
        guard (512...1_400).contains(packetLimit) else {
            throw ValidationError("--packet-limit is \(packetLimit); it must be 512 to 1400")
        }
    }

    func run() throws {
        guard !lookup else { return print(timeLookups()) }
        var experiment = CacheMapExperiment()
        experiment.nodes = nodes
        experiment.keys = keys
        experiment.rate = rate
        experiment.gcPercent = gc
        experiment.lossPercent = loss
        experiment.seconds = seconds
        experiment.seed = seed
        experiment.packetLimit = packetLimit
        experiment.encoding = encoding
        experiment.cutPeriods = cut
        experiment.restarts = restart
        let report = try experiment.run()
        print(report.json)
        guard report.violations.isEmpty else { throw ExitCode.failure }
    }

    private func timeLookups() -> String {
        let clock = ContinuousClock()
        let origin = clock.now
        return LookupTiming(nodes: nodes, keys: keys).run {
            let (seconds, attoseconds) = (clock.now - origin).components
            return seconds * 1_000_000_000 + attoseconds / 1_000_000_000
        }.text
    }
}

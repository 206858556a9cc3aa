internal import ArgumentParser
internal import Simulation

/// `simulate maps`: measures the replicated maps while 2 % of the nodes are replaced every minute.
struct MapsCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "maps", abstract: "Measure the traffic and the delays of replicated maps while nodes are replaced")

    @Option(help: "Number of nodes (3 to 4096)") var nodes = 1_000
    @Option(help: "Minutes of builds (1 to 120)") var minutes = 10
    @Option(help: "Seed to run") var seed: UInt64 = 1

    func validate() throws {
        guard (3...4_096).contains(nodes) else { throw ValidationError("--nodes is \(nodes); it must be 3 to 4096") }
        guard (1...120).contains(minutes) else { throw ValidationError("--minutes is \(minutes); it must be 1 to 120") }
    }

    func run() throws {
        let report = MapChurnExperiment(nodes: nodes, minutes: minutes, seed: seed).run()
        print(report.json)
        guard report.staleReads == 0 else { throw ExitCode.failure }
    }
}

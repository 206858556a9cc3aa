internal import ArgumentParser
internal import BuildSimulation
internal import Simulation

/// `simulate churn`: measures the load of a node while builds run and 2 % of the nodes are replaced every minute.
struct ChurnCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "churn", abstract: "Measure the load of a node, by protocol, while nodes are replaced")

    @Option(help: "Number of nodes (3 to 1000)") var nodes = 100
    @Option(help: "Seconds of builds (1 to 3600)") var seconds = 60
    @Option(help: "Builds per minute, besides saved and --no-cache builds (0 to 6000; default: a fifth of the nodes)")
    var builds: Int?
    @Option(help: "Seed to run") var seed: UInt64 = 1

    func validate() throws {
        let options = [
            ("nodes", nodes, 3...1_000), ("seconds", seconds, 1...3_600), ("builds", builds ?? 0, 0...6_000),
        ]
        for (name, value, range) in options where !range.contains(value) {
            throw ValidationError("--\(name) is \(value); it must be \(range.lowerBound) to \(range.upperBound)")
        }
    }

    func run() throws {
        let report = try ChurnReport(ChurnSchedule(nodes: nodes, seconds: seconds, buildsPerMinute: builds, seed: seed))
        print(report.json)
        guard report.violations.isEmpty else { throw ExitCode.failure }
    }
}

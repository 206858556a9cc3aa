internal import ArgumentParser
internal import BuildSimulation
internal import Foundation

/// `simulate mixed`: compares the scheduler with simpler policies on unequal steps and nodes.
struct MixedCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "mixed", abstract: "Compare placement by memory and CPU with slots only and one build per node")

    @Option(help: "File that `scripts/soak mixed-workload` has recorded (default: an invented workload)")
    var usage: String?
    @Option(parsing: .upToNextOption, help: "Number, CPUs and MiB of memory of the small nodes") var small = [
        3, 4, 1_024,
    ]
    @Option(parsing: .upToNextOption, help: "The same for the large nodes") var large = [1, 16, 16_384]
    @Option(help: "Measured builds per seed (1 to 4096)") var builds = 60
    @Option(help: "Seeds to run, such as 7 or 1..20") var seeds = SeedRange(1...1)

    func validate() throws {
        for (name, values) in [("small", small), ("large", large)] {
            guard values.count == 3, zip(values, [256, 256, 1 << 24]).allSatisfy({ (1...$1).contains($0) }) else {
                throw ValidationError("--\(name) takes 1 to 256 nodes, 1 to 256 CPUs, and their memory in MiB")
            }
        }
        guard (1...4_096).contains(builds) else { throw ValidationError("--builds is \(builds); it must be 1 to 4096") }
    }

    func run() throws {
        let recorded = try usage.map { try Data(contentsOf: URL(filePath: $0)) }
        let steps =
            try recorded.map { try JSONDecoder().decode([MixedWorkload.Step].self, from: $0) } ?? MixedWorkload.example
        guard !steps.isEmpty, steps.allSatisfy(\.isValid) else {
            throw ValidationError("--usage has no steps, or one with a value out of range; record it again")
        }
        let nodes = [small, large].flatMap {
            Array(repeating: MixedWorkload.Size(cpus: $0[1], memoryMiB: $0[2]), count: $0[0])
        }
        let workload = MixedWorkload(steps: steps, nodes: nodes, builds: builds)
        var own = BuildOutcome()
        for policy in MixedWorkload.Policy.allCases {
            var sum = BuildOutcome()
            for seed in seeds.seeds { sum.add(try workload.run(policy, seed: seed)) }
            if policy == .resources { own = sum }
            let figures = String(
                format: "throughput %.2f (%.2f of the first), %.0f s per seed", sum.throughput,
                sum.throughput / own.throughput, sum.seconds / Double(seeds.seeds.count))
            print("\(policy.rawValue): \(figures), \(sum.oomKills) OOM kills, \(sum.failures.count) failed builds")
        }
        guard let violation = own.violations.first else { return }
        print("error: \(violation)")
        throw ExitCode.failure
    }
}

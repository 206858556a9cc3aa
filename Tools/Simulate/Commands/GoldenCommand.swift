internal import ArgumentParser
internal import Simulation

/// `simulate golden`: compares this build's traces with the recorded ones, as the tests do for a debug build.
struct GoldenCommand: ParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "golden", abstract: "Compare the traces of fixed seeds with the recorded ones")

    func run() throws {
        let traces = try GoldenTraces.run()
        for trace in traces { print("\(trace.name): \(String(trace.value, radix: 16))") }
        let differences = GoldenTraces.differences(traces)
        for difference in differences { print("golden: \(difference)") }
        if !differences.isEmpty { throw ExitCode.failure }
    }
}

internal import ArgumentParser
internal import Foundation
internal import Interfaces

/// `--dry-run`, with its options and its output.
struct DryRunFlags: ParsableArguments {
    @Flag(name: .customLong("dry-run"), help: "Report which steps are cached and which would run, without building")
    var isOn = false
    @Option(help: "Format the report of --dry-run (default: table)") var format: OutputFormat?
    @Flag(help: "With --dry-run, exit with 2 if a step would or may run, and with 0 only if none would")
    var exitCode = false

    /// Rejects flags that contradict each other.
    func check(isCall: Bool, detaches: Bool) throws(CommandError) {
        guard isOn || format == nil && !exitCode else {
            throw CommandError(usage: "\(exitCode ? "--exit-code" : "--format") applies to a dry run; add --dry-run")
        }
        guard !isOn || !isCall && !detaches else {
            throw CommandError(usage: "--dry-run cannot be used with \(isCall ? "--check or --call" : "--detach")")
        }
    }

    /// Prints the report in an exporter response.
    ///
    /// - Throws: `ExitCode` if `--exit-code` has something to signal, or `CommandError` if there is no report.
    func report(_ response: [String: String]) throws {
        guard let json = response[DryRunReport.key],
            let report = try? JSONDecoder().decode(DryRunReport.self, from: Data(json.utf8))
        else {
            throw CommandError("the node sent no readable dry run report; use the same release for client and node")
        }
        Terminal.printResult(format == .json ? json : Self.text(report, columns: Terminal.resultColumns))
        if exitCode, report.wouldRun { throw ExitCode(ExitStatus.wouldRun) }
    }

    static func text(_ report: DryRunReport, columns: Int) -> String {
        let shown = report.steps.filter { $0.status != .read }
        let rows = shown.map { step in
            let reasons = step.reasons.map { $0.text + ($0.origin.isEmpty ? "" : " (in \($0.origin))") }
            return [
                step.name, step.status.rawValue.replacingOccurrences(of: "-", with: " "),
                step.remoteCache ?? step.nodes.joined(separator: ", "), reasons.joined(separator: "; "),
            ]
        }
        let table = TextTable.format(
            ["STEP", "STATUS", "WHERE", "WHY"], rows, overflowing: [.below("WHY")], columns: columns)
        let counts = [DryRunReport.Status.wouldRun, .mayRun, .cached].map { status in
            shown.count { $0.status == status }
        }
        var summary =
            report.wouldRun ? "\(counts[0]) would run, \(counts[1]) may run, \(counts[2]) cached" : "Nothing would run"
        if !report.complete {
            summary += "; more steps may run, which the frontend cannot list without running something"
        }
        return (rows.isEmpty ? "" : table + "\n\n") + TextTable.paragraph(summary, columns: columns)
    }
}

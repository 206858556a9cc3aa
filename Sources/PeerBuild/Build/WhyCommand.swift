internal import ArgumentParser
internal import Client
internal import Protos
internal import SwiftProtobuf

/// `peerbuild why`.
struct WhyCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "why", abstract: "Show the cause of a cache miss",
        discussion: "Works on any node, for all finished builds of the cluster.")

    @OptionGroup var node: ConnectionFlags
    @Option(help: "Reference of the build (default: the last build with a matching step)") var build: String?
    @Option(help: "Reference of the build to compare with (default: the last similar build)") var against: String?
    @Flag(help: "Show the steps that have cost most, and how much of their output equals their previous run")
    var repeats: Bool = false
    @Option(help: "Format the output") var format = OutputFormat.table
    @Argument(help: "Part of the step's name, such as make or 3/5 (default: all steps that ran)")
    var step: [String] = []

    func validate() throws {
        if repeats, build != nil || against != nil {
            throw ValidationError("--repeats covers all recent builds; remove --build and --against")
        }
    }

    private func showRepeats() async throws {
        let request: Peerbuild_V1_RepeatsRequest = .with { $0.step = step.joined(separator: " ") }
        let response: Peerbuild_V1_RepeatsResponse = try await node.withAnyNode { connection in
            try await connection.call("why", timeout: .seconds(60)) {
                try await $0.builds.repeats(request, options: $1)
            }
        }
        Terminal.printResult(format == .json ? try response.jsonString() : RepeatsReport.text(response))
    }

    func run() async throws {
        guard !repeats else { return try await showRepeats() }
        let response = try await node.withAnyNode { connection in
            let own: String = try await HistoryCommand.reference(startingWith: build ?? "", at: connection)
            let other: String = try await HistoryCommand.reference(startingWith: against ?? "", at: connection)
            let request = Peerbuild_V1_WhyRequest.with {
                $0.step = step.joined(separator: " ")
                $0.ref = own
                $0.against = other
            }
            return try await connection.call("why") { try await $0.builds.why(request, options: $1) }
        }
        Terminal.printResult(
            format == .json ? try response.jsonString() : Self.text(response, columns: Terminal.resultColumns))
    }

    static func text(_ response: Peerbuild_V1_WhyResponse, columns: Int) -> String {
        guard !response.steps.isEmpty else { return "build \(response.ref): no step ran" }
        let against: [String] = Array(Set(response.steps.map(\.against).filter { !$0.isEmpty }))
        let compared = against.count == 1 ? ", compared with \(against[0])" : ""
        var lines = ScreenText.wrapped("build \(response.ref)\(compared)", to: columns)
        func add(_ text: String, indent: Int) {
            lines += ScreenText.wrapped(text, to: columns - indent).map { String(repeating: " ", count: indent) + $0 }
        }
        for cause in response.causes {
            lines.append("")
            for reason in cause.reasons {
                add((reason.origin.isEmpty ? "" : reason.origin + ": ") + reason.text, indent: 0)
            }
            add("\(ReportText.count(cause.stepCount, "step")) ran for \(ReportText.time(cause.seconds)):", indent: 2)
            lines += cause.steps.map { "    " + ScreenText.cut($0, to: columns - 4) }
            if cause.stepCount > cause.steps.count {
                add("and \(Int(cause.stepCount) - cause.steps.count) more", indent: 4)
            }
        }
        guard response.causes.isEmpty else { return lines.joined(separator: "\n") }
        for step in response.steps {
            lines += ["", ScreenText.cut(step.name, to: columns)]
            let compared = against.count > 1 && !step.against.isEmpty ? " (compared with \(step.against))" : ""
            add(outcome(of: step) + compared + (step.reasons.isEmpty ? "" : ", because"), indent: 2)
            var origin = ""
            for reason in step.reasons {
                if reason.origin != origin, reason.kind != "more" {
                    origin = reason.origin
                    let place = origin.isEmpty ? "of the step itself" : "of the earlier step \(origin)"
                    add(ScreenText.cut(place, to: columns - 5) + ":", indent: 4)
                }
                add(reason.text, indent: step.reasons.allSatisfy(\.origin.isEmpty) ? 4 : 6)
            }
        }
        if response.stepsLeftOut > 0 {
            lines += ["", "and \(response.stepsLeftOut) more steps; pass a step's name to see it"]
        }
        return lines.joined(separator: "\n")
    }

    private static func outcome(of step: Peerbuild_V1_WhyResponse.Step) -> String {
        let place = step.node.isEmpty ? "" : " at \(step.node)"
        return switch step.outcome {
        case "cached": "was cached" + place
        case "read": "is read again in every build; query a step that uses it"
        case "shared" where step.reasons.isEmpty: "was cached\(place): another build had just run it"
        case "shared": "ran\(place), once for several builds"
        case "failed": "ran\(place) and failed; it was not cached"
        case "unfinished": "was still running when the build ended; it was not cached"
        default: "ran" + place
        }
    }
}

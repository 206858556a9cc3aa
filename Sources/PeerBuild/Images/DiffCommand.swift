internal import ArgumentParser
internal import Client
internal import ControlAPI
internal import ImageDiff
internal import Protos
internal import SwiftProtobuf

/// `peerbuild diff`.
struct DiffCommand: AsyncParsableCommand {
    static let configuration: CommandConfiguration = CommandConfiguration(
        commandName: "diff", abstract: "Show what changed between two images",
        discussion:
            "A tag stands for the last build that had it. Unless the cluster has built both images, they are downloaded."
    )

    @OptionGroup var flags: ImageAnalysisFlags
    @Option(help: "Compare only the files at or below this path") var path: String = "/"
    @Argument(help: ArgumentHelp(ImageAnalysisFlags.imageHelp)) var first: String
    @Argument(help: "The later image") var second: String

    func run() async throws {
        let response: Peerbuild_V1_DiffResponse = try await answer()
        Terminal.printResult(flags.format == .json ? try response.jsonString() : Self.text(response))
    }

    private func answer() async throws -> Peerbuild_V1_DiffResponse {
        try await flags.answer(about: [first, second]) { builds, connection, options in
            let request: Peerbuild_V1_DiffRequest = .with {
                $0.first = builds[0]
                $0.second = builds[1]
                $0.platform = flags.platform ?? ""
                $0.path = path
            }
            return try await connection.builds.diff(request, options: options)
        } compute: { images in
            var response: Peerbuild_V1_DiffResponse = .init(
                FileChanges(from: images[0].files, to: images[1].files, below: path))
            response.first = first
            response.second = second
            response.setSettings(from: images[0].image, to: images[1].image)
            return response
        }
    }

    static func text(_ response: Peerbuild_V1_DiffResponse) -> String {
        let times: String = response.timesOnly > 0 ? ", and \(response.timesOnly) with only another time" : ""
        var lines: [String] = ReportText.lines(
            "from \(response.first) to \(response.second): \(ReportText.change(response.bytes))")
        lines += ReportText.lines(
            "files: \(response.added) added, \(response.removed) removed, \(response.changed) changed\(times)")
        for setting in response.settings {
            lines += [""] + ReportText.lines(setting.name)
            if !setting.before.isEmpty { lines += ReportText.lines("- " + setting.before, indent: 2) }
            if !setting.after.isEmpty { lines += ReportText.lines("+ " + setting.after, indent: 2) }
        }
        let rows: [[String]] = response.groups.map {
            [
                ReportText.change($0.bytes), "\($0.files)", $0.change, $0.path,
                ScreenText.cut($0.step, to: Terminal.resultColumns - 10),
            ]
        }
        if !rows.isEmpty {
            lines += [
                "", TextTable.format(["SIZE", "FILES", "CHANGE", "PATH", "STEP"], rows, overflowing: [.below("STEP")]),
            ]
        }
        if response.groupsLeftOut > 0 {
            lines.append("and \(response.groupsLeftOut) smaller rows; choose a directory with --path")
        }
        return (lines + ReportText.notes(response.notes)).joined(separator: "\n")
    }
}

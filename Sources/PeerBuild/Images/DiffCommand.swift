internal import ArgumentParser
internal import Client
internal import ControlAPI
internal import GRPCCore
internal import ImageDiff
internal import OCI
internal import Protos
internal import SwiftProtobuf

/// `peerbuild diff`.
struct DiffCommand: AsyncParsableCommand {
    static let configuration: CommandConfiguration = CommandConfiguration(
        commandName: "diff", abstract: "Show what changed between two images",
        discussion:
            "A tag stands for the last build that had it. Layers that one of the named builds has are not downloaded."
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
        try await flags.answer(about: [first, second]) { images, downloads, connection in
            var request: Peerbuild_V1_DiffRequest = .with {
                $0.first = images[0].build ?? first
                $0.second = images[1].build ?? second
                $0.platform = flags.platform ?? ""
                $0.path = path
            }
            if images[0].build == nil { request.firstConfiguration = try await downloads.configuration(of: first) }
            if images[1].build == nil { request.secondConfiguration = try await downloads.configuration(of: second) }
            var response: Peerbuild_V1_DiffResponse = try await Self.ask(request, [:], at: connection)
            if !response.lackingLayers.isEmpty,
                let layers = try await downloads.layers(Set(response.lackingLayers.compactMap(Digest.init)), of: images)
            {
                response = try await Self.ask(request, layers, at: connection)
            }
            guard response.lackingLayers.isEmpty else {
                throw ImageAnalysisFlags.NeedsDownload(reason: response.notes.joined())
            }
            return response
        } compute: { images in
            var response: Peerbuild_V1_DiffResponse = .init(
                FileChanges(from: images[0].files, to: images[1].files, below: path))
            response.first = first
            response.second = second
            response.setSettings(from: images[0].image.configurationText, to: images[1].image.configurationText)
            return response
        }
    }

    private static func ask(
        _ request: Peerbuild_V1_DiffRequest, _ layers: [Digest: LayerFiles], at connection: NodeConnection
    ) async throws -> Peerbuild_V1_DiffResponse {
        try await ImageAnalysisFlags.call(connection) { connection, options in
            try await connection.builds.diff(options: options) { writer in
                try await writer.write(request)
                for (diffID, files) in layers {
                    for listing in files.listings(diffID: diffID) {
                        try await writer.write(.with { $0.listings = [listing] })
                    }
                }
            }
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

internal import ArgumentParser
internal import Client
internal import ControlAPI
internal import ImageDiff
internal import Protos
internal import SwiftProtobuf

/// `peerbuild waste`.
struct WasteCommand: AsyncParsableCommand {
    static let configuration: CommandConfiguration = CommandConfiguration(
        commandName: "waste", abstract: "Show the deleted, replaced and duplicate files in an image's layers",
        discussion:
            "A tag stands for the last build that had it. An image that the cluster has not built is downloaded.")

    @OptionGroup var flags: ImageAnalysisFlags
    @Argument(help: ArgumentHelp(ImageAnalysisFlags.imageHelp)) var image: String

    func run() async throws {
        let response: Peerbuild_V1_WasteResponse = try await answer()
        Terminal.printResult(flags.format == .json ? try response.jsonString() : Self.text(response))
    }

    private func answer() async throws -> Peerbuild_V1_WasteResponse {
        try await flags.answer(about: [image]) { images, _, connection in
            let request: Peerbuild_V1_WasteRequest = .with {
                $0.ref = images[0].build ?? image
                $0.platform = flags.platform ?? ""
            }
            return try await ImageAnalysisFlags.call(connection) { try await $0.builds.waste(request, options: $1) }
        } compute: { images in
            var response: Peerbuild_V1_WasteResponse = .init(ImageWaste(images[0].files))
            response.ref = image
            return response
        }
    }

    static func text(_ response: Peerbuild_V1_WasteResponse) -> String {
        var lines: [String] = ReportText.lines(
            "\(response.ref): of \(ReportText.size(response.bytes)) in its layers, \(ReportText.size(response.hiddenBytes)) are "
                + "deleted or replaced, and \(ReportText.size(response.duplicateBytes)) are duplicates")
        for group in response.hidden {
            lines +=
                [""]
                + ReportText.lines(
                    "\(ReportText.size(group.bytes)) in \(ReportText.count(group.files, "file")): \(group.path)")
            lines += ["written by \(group.step)", "\(group.change) by \(group.laterStep)"].map(indented)
        }
        for duplicate in response.duplicates {
            lines += ["", "\(ReportText.size(duplicate.bytes)) for \(duplicate.count) equal files instead of one"]
            lines += duplicate.copies.map { indented("\($0.path), written by \($0.step)") }
        }
        return (lines + ReportText.notes(response.notes)).joined(separator: "\n")
    }

    private static func indented(_ text: String) -> String {
        "  " + ScreenText.cut(text, to: Terminal.resultColumns - 2)
    }
}

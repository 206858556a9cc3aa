internal import Client
internal import ImageDiff
internal import Provenance

/// Formats the comparison of an image with its rebuild.
struct ReplayReport {
    /// The maximum number of files that are listed for one step.
    private static let filesMax = 20
    /// The maximum lengths of a text from the image, and of a line.
    private static let textMax = 300
    private static let lineMax = 2000

    let image: String
    let first: RecordedBuild
    let now: RecordedBuild
    let difference: ImageDifference

    /// Whether the image is reproduced.
    ///
    /// If a source has changed, equal results prove nothing.
    var isReproduced: Bool { difference.isReproduced && changedSources.isEmpty }

    private var changedSources: [String] { now.changedSources(since: first) }

    var text: String {
        var lines = [verdict, places]
        for source in changedSources { lines.append("  source " + Self.shown(source)) }
        let (then, again) = difference.layerCounts
        if then != again { lines.append("  it had \(then) layers, and has \(again) now") }
        for layer in difference.layers where layer.differsBeyondTimestamps { lines += description(of: layer) }
        if !difference.settings.isEmpty {
            lines.append("  changed configuration: " + Self.shown(difference.settings.joined(separator: ", ")))
        }
        // The names of nodes and steps are untrusted too.
        return lines.map(Self.line).joined(separator: "\n")
    }

    private var verdict: String {
        let real = difference.layers.count(where: \.differsBeyondTimestamps)
        guard isReproduced else {
            let layers = "\(real) of \(difference.layerCounts.first) layers \(real == 1 ? "differs" : "differ")"
            return "\(image) does not reproduce:" + (real == 0 ? "" : " " + layers)
        }
        let times = difference.layers.count
        guard times > 0 else { return "\(image) reproduces: nothing differs, all layers have the same bytes" }
        return "\(image) reproduces: all files are the same, only times differ, in \(Self.count(times, "layer"))"
    }

    /// Describes where the commands ran this time.
    private var places: String {
        let commands = now.steps.filter { !$0.command.isEmpty }
        let places = first.placements
        let again = commands.filter { places.nodes(of: $0.command).contains($0.node ?? "") }
        let nodes = Set(commands.compactMap(\.node)).sorted().joined(separator: ", ")
        let ran = "  \(Self.count(commands.count, "command")) ran again" + (nodes.isEmpty ? "" : " at \(nodes)")
        guard !again.isEmpty else { return ran }
        return ran + "; \(again.count) of them on the original node, because no other node was available"
    }

    private func description(of layer: ImageDifference.Layer) -> [String] {
        let count = difference.layerCounts
        let nodes = [
            first.node(ofLayer: layer.index, of: count.first).map { "first at \($0)" },
            now.node(ofLayer: layer.index, of: count.now).map { "now at \($0)" },
        ].compactMap(\.self)
        var lines = [
            "  " + Self.shown(layer.step) + (nodes.isEmpty ? "" : " (\(nodes.joined(separator: ", ")))")
        ]
        let files = layer.files.filter { $0.value != .time }.sorted { $0.key < $1.key }
        for (path, change) in files.prefix(Self.filesMax) {
            lines.append("    \(Self.shown(path.description)): \(Self.summary(for: change))")
        }
        if files.count > Self.filesMax { lines.append("    and \(files.count - Self.filesMax) more files") }
        return lines
    }

    private static func summary(for change: LayerFiles.Change) -> String {
        switch change {
        case .missing: "missing now"
        case .added: "was not there"
        case .changed(let parts): "other " + parts.joined(separator: ", ")
        case .time: "other time"
        }
    }

    private static func count(_ number: Int, _ noun: String) -> String { "\(number) \(noun)\(number == 1 ? "" : "s")" }

    /// Converts untrusted text to one line without control characters.
    static func line(_ text: String) -> String { shown(text, upTo: lineMax) }

    private static func shown(_ text: String, upTo max: Int = textMax) -> String {
        let start: String = String(String.UnicodeScalarView(text.unicodeScalars.prefix(max)))
        return ScreenText.oneLine(start) + (text.unicodeScalars.count > max ? "…" : "")
    }
}

internal import GoFormats
package import Interfaces

/// Writes the result of a build to a registry or to the client: one `--output type=...`.
///
/// An exporter is stateless, and is listed in `ExporterRegistry`. See docs/dev/extending/exporter.md.
package protocol Exporter: Sendable {
    var type: ExporterType { get }
    /// The name of the export's step in the build progress.
    var stepName: String { get }
    /// The attributes that the exporter supports.
    ///
    /// Any other attribute causes a warning.
    var attributes: Set<String> { get }
    /// Whether the output is an image (default: false).
    ///
    /// Image exporters also accept annotations, and attributes that override result metadata.
    var makesImage: Bool { get }

    /// The destination of the output for the given attributes.
    func destination(_ attributes: [String: String]) -> ExportDestination

    /// Whether a node that holds the result's layers can run the export in place of the coordinator.
    ///
    /// By default it can, unless the destination is a content store: the coordinator relays only files and directories.
    /// `sharesLoopback` is true if all nodes reach the same loopback interface.
    func canRunAtHolder(_ input: ExportInput, sharesLoopback: Bool) throws -> Bool

    /// Runs the export.
    ///
    /// All layers of `input` are on this node, and pinned. Only a push can also get lazy layers.
    ///
    /// - Returns: the exporter response.
    /// - Throws: `CorruptDataError`, which repeats the export, only before anything was sent to the client.
    func export(_ input: ExportInput, in context: ExportContext) async throws -> [String: String]
}

/// The receiver of an exporter's output.
package enum ExportDestination: Sendable {
    /// A registry.
    ///
    /// The export runs at a holder whenever it can, so that no layer passes through the coordinator.
    case registry
    /// A file of the client.
    ///
    /// The export runs at a holder only if the coordinator cannot store the layers.
    case file
    /// A directory of the client.
    ///
    /// The export runs on the same node as one to a file would.
    case directory
    /// The client's content store, which the client turns into an OCI layout.
    case contentStore
}

extension Exporter {
    package var makesImage: Bool { false }

    package func canRunAtHolder(_ input: ExportInput, sharesLoopback: Bool) throws -> Bool {
        destination(input.attributes) != .contentStore
    }

    /// Returns a warning for each attribute that has no effect; BuildKit ignores those silently.
    ///
    /// Clients pass annotations to all outputs of a build, so they cause no warning if the build also exports an image
    /// (`besideImage`).
    package func warnings(
        for given: [String: String], metadata: [String: [UInt8]] = [:], besideImage: Bool = false
    ) -> [String] {
        var warnings = given.keys.sorted().compactMap { name -> String? in
            if attributes.contains(name) || overridesMetadata(name) { return nil }
            if makesImage || besideImage, ImageAnnotations.parts(of: name) != nil { return nil }
            return "option \(name) of exporter \(type) is not supported and has no effect"
        }
        let hasEpoch =
            given["source-date-epoch"].map { !$0.isEmpty }
            ?? metadata.keys.contains { $0.hasPrefix("source.date.epoch") }
        if makesImage, !hasEpoch, let text = given["rewrite-timestamp"], text.isEmpty || GoBool.parse(text) == true {
            warnings.append("rewrite-timestamp changes nothing without SOURCE_DATE_EPOCH")
        }
        return warnings
    }

    /// Returns the result metadata with the entries that attributes override, such as `containerimage.config`.
    package func metadata(_ metadata: [String: [UInt8]], overriddenBy given: [String: String]) -> [String: [UInt8]] {
        metadata.merging(given.filter { overridesMetadata($0.key) }.mapValues { Array($0.utf8) }) { $1 }
    }

    private func overridesMetadata(_ name: String) -> Bool {
        makesImage
            && (name.hasPrefix("containerimage.") || name == "refs.platforms" || name.hasPrefix("source.date.epoch"))
    }
}

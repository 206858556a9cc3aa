internal import Interfaces
internal import FoundationEssentials
internal import LLB
internal import OCI
internal import SwiftProtobuf

/// The step that runs a scanner image over trees, as BuildKit's SBOM scanning protocol has it (docs/attestations).
struct SBOMScanner: Sendable {
    private static let sources = "/run/src"
    private static let destination = "/run/out"
    /// The name of the result's own SBOM: the scanner names its file after the directory that it scans.
    static let coreName = "sbom"

    /// With its digest.
    let image: Reference
    let config: ImageConfig
    /// The platform that the scanner runs on, whatever the trees are for.
    let platform: Platform
    let parameters: [String: String]

    /// The graph whose result is the directory that the scanner writes to.
    ///
    /// `name` is for people; `extras` are scanned beside `core`, by name.
    func definition(
        name: String, core: Pb_Definition, extras: [String: Pb_Definition], ignoresCache: Bool
    ) throws -> Pb_Definition {
        var builder = DefinitionBuilder()
        let source = Pb_SourceOp(image: image)
        let root = builder.add(.source(source), platform: platform, metadata: Self.named("load scanner \(shownImage)"))
        var inputs = [root]
        var exec = Pb_ExecOp()
        exec.meta = meta(hasExtras: !extras.isEmpty)
        exec.mounts = [.with { $0.dest = "/" }]
        var trees = [(path: "core/" + Self.coreName, definition: core)]
        trees += extras.sorted { $0.key < $1.key }.map { ("extras/\(Self.coreName)-\($0.key)", $0.value) }
        for (path, definition) in trees {
            let edge = try builder.add(definition)
            if let edge, !inputs.contains(edge) { inputs.append(edge) }
            let input = edge.flatMap { inputs.firstIndex(of: $0) } ?? -1
            exec.mounts.append(
                .with {
                    $0.input = Int64(input)
                    $0.dest = Self.sources + "/" + path
                    $0.readonly = true
                    $0.output = -1
                })
        }
        exec.mounts.append(
            .with {
                $0.input = -1
                $0.dest = Self.destination
                $0.output = 1
            })
        exec.mounts.append(
            .with {
                $0.input = -1
                $0.dest = "/tmp"
                $0.output = -1
                $0.mountType = .tmpfs
                $0.tmpfsOpt = .init()
            })
        exec.mounts.sort { $0.dest < $1.dest }
        let step = builder.add(
            .exec(exec), inputs: inputs, platform: platform,
            metadata: Self.named("[\(name)] generating sbom using \(shownImage)", ignoresCache: ignoresCache))
        return try builder.definition(of: step.output(1))
    }

    /// The image as the user named it.
    private var shownImage: String {
        var shown = image
        if shown.tag != nil { shown.digest = nil }
        return shown.description
    }

    private func meta(hasExtras: Bool) -> Pb_Meta {
        var added = [
            "BUILDKIT_SCAN_DESTINATION": Self.destination + "/",
            "BUILDKIT_SCAN_SOURCE": "\(Self.sources)/core/\(Self.coreName)",
        ]
        if hasExtras { added["BUILDKIT_SCAN_SOURCE_EXTRAS"] = Self.sources + "/extras/" }
        for (name, value) in parameters { added["BUILDKIT_SCAN_" + name] = value }
        let own = (config.config.env ?? []).filter { variable in
            !added.keys.contains { variable.hasPrefix($0 + "=") }
        }
        let directory = config.config.workingDir ?? ""
        return .with {
            $0.args = (config.config.entrypoint ?? []) + (config.config.cmd ?? [])
            $0.env = own + added.sorted { $0.key < $1.key }.map { "\($0.key)=\($0.value)" }
            $0.cwd = directory.hasPrefix("/") ? directory : "/" + directory
        }
    }

    private static func named(_ name: String, ignoresCache: Bool = false) -> Pb_OpMetadata {
        .with {
            $0.description_p["llb.customname"] = name
            $0.ignoreCache = ignoresCache
        }
    }
}

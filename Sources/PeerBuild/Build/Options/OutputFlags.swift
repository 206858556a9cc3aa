internal import Client
internal import Exporters
internal import GoFormats
internal import Interfaces

/// Translates `--output`, `--push`, `--save`, `--load`, `--tag` and `--annotation` to exporters.
struct OutputFlags {
    private(set) var exporters: [SolveOptions.Exporter] = []

    init(_ options: BuildFlags) throws(CommandError) {
        for text in options.outputs where !text.isEmpty {
            if let exporter = try Self.exporter(text) { exporters.append(exporter) }
        }
        let tags = options.tags.filter { !$0.isEmpty }
        if options.push || options.save, !exporters.contains(where: { $0.type == "image" }) {
            exporters.append(.init(type: "image", attributes: [:]))
        }
        if options.load, !exporters.contains(where: { $0.target == .dockerEngine }) {
            exporters.append(.init(type: "docker", target: .dockerEngine))
        }
        for index in exporters.indices
        where ExporterRegistry.exporter(for: ExporterType(exporters[index].type))?.makesImage == true {
            if options.push, exporters[index].type == "image" { exporters[index].attributes["push"] = "true" }
            if options.save, exporters[index].type == "image" { exporters[index].attributes["save"] = "true" }
            if !tags.isEmpty { exporters[index].attributes["name"] = tags.joined(separator: ",") }
            let attributes = exporters[index].attributes
            if BuildxSyntax.boolean(attributes["push"] ?? "") == true, attributes["name", default: ""].isEmpty {
                throw CommandError(usage: "a tag is needed when pushing to a registry; add -t")
            }
            if BuildxSyntax.boolean(attributes["save"] ?? "") == true, attributes["name", default: ""].isEmpty {
                throw CommandError(usage: "a tag is needed when saving an image; add -t")
            }
            for text in options.annotations where !text.isEmpty { try Self.annotate(&exporters[index], text) }
        }
        try checkTargets()
    }

    /// Parses the `--output` flags of buildctl, which writes an archive without `dest` to standard output.
    init(buildctl outputs: [String]) throws(CommandError) {
        for text in outputs {
            guard var exporter = try Self.exporter(text) else { continue }
            if [.dockerEngine, .file("")].contains(exporter.target) { exporter.target = .standardOutput }
            exporters.append(exporter)
        }
        try checkTargets()
    }

    private func checkTargets() throws(CommandError) {
        let onStandardOutput = exporters.count { $0.target == .standardOutput }
        guard exporters.count(where: { $0.layoutDirectory != nil }) < 2 else {
            throw CommandError(usage: "only one --output can have tar=false")
        }
        guard onStandardOutput < 2 else { throw CommandError(usage: "only one --output can go to standard output") }
    }

    /// Parses one `--output`.
    ///
    /// Returns nil for `type=cacheonly`.
    private static func exporter(_ text: String) throws(CommandError) -> SolveOptions.Exporter? {
        if text == "-" { return .init(type: "tar", target: .standardOutput) }
        // A path may have an equals sign, as in `out/arch=amd64`.
        if !text.contains("=") || text.prefix(while: { $0 != "=" }).contains("/") {
            return .init(type: "local", target: .directory(text))
        }
        let fields = try CSVFields(text, flag: "--output")
        guard let type = fields["type"] else { throw CommandError(usage: "--output \(text): type is missing") }
        var attributes = fields.attributes(without: ["type", "dest"])
        let destination = fields["dest"]
        if type == "cacheonly" { return nil }
        if type == "registry" { attributes["push"] = attributes["push"] ?? "true" }
        guard let exporter = ExporterRegistry.exporter(for: type == "registry" ? .image : ExporterType(type)) else {
            throw CommandError(
                usage: "--output \(text): type must be one of \(ExporterRegistry.typeList), registry, cacheonly")
        }
        func directory(for option: String) throws(CommandError) -> String {
            guard let destination, destination != "-" else {
                throw CommandError(usage: "--output \(text): \(option) needs dest=DIR")
            }
            return destination
        }
        var output = SolveOptions.Exporter(type: exporter.type.description, attributes: attributes)
        switch exporter.destination(attributes) {
        case .registry:
            guard destination == nil else { throw CommandError(usage: "--output \(text): \(type) takes no dest") }
        case .file: output.target = file(destination, type: exporter.type)
        case .directory: output.target = .directory(try directory(for: type))
        case .contentStore: output.target = .layout(try directory(for: "tar=false"))
        }
        return output
    }

    private static func file(_ destination: String?, type: ExporterType) -> SolveOptions.Target {
        switch destination {
        case "-"?: .standardOutput
        case let file?: .file(file)
        case nil where type == .docker: .dockerEngine
        case nil: .standardOutput
        }
    }

    /// Adds `[TYPE:]KEY=VALUE`, where the types select image indexes or manifests.
    private static func annotate(_ exporter: inout SolveOptions.Exporter, _ text: String) throws(CommandError) {
        let (name, value) = try BuildPlan.pair(text, flag: "--annotation")
        let types = ["index", "manifest", "index-descriptor", "manifest-descriptor"]
        guard case (let selected, let key?) = name.cut(at: ":") else {
            exporter.attributes["annotation." + name] = value
            return
        }
        for type in selected.split(separator: ",") {
            guard types.contains(where: { type == $0 || type.hasPrefix($0 + "[") }) else {
                throw CommandError(
                    usage: "--annotation \(text): \(type) is not one of \(types.joined(separator: ", "))")
            }
            exporter.attributes["annotation-\(type).\(key)"] = value
        }
    }
}

internal import FoundationEssentials

/// The questions that a client may ask instead of a build; the answer is metadata alone.
enum Subrequest: String {
    case lint = "frontend.lint"
    case outline = "frontend.outline"
    case targets = "frontend.targets"
    case describe = "frontend.subrequests.describe"

    /// Reads the `requestid` of a request; nil for a build.
    ///
    /// Throws for a question that is not known.
    static func of(_ options: BuildOptions) throws(DockerfileError) -> Subrequest? {
        guard let name = options.attributes["requestid"], !name.isEmpty else { return nil }
        guard let request = Subrequest(rawValue: name) else {
            throw DockerfileError(.unsupportedSubrequest(name), "unsupported request \(name)")
        }
        return request
    }

    // MARK: JSON forms, as BuildKit's clients read them

    private struct Description: Encodable {
        struct Name: Encodable {
            var name: String
            var description = ""
        }
        var name: String
        var version = "1.0.0"
        var type = "rpc"
        var description: String
        var opts: [Name] = []
        var metadata = [Name(name: "result.json"), Name(name: "result.txt")]
    }
    private struct Position: Encodable { var line: Int }
    private struct Range: Encodable {
        var start: Position
        var end: Position
    }
    private struct Location: Encodable {
        var ranges: [Range]

        init(_ lines: [LineRange]) {
            ranges = lines.flatMap { Array($0.start...max($0.start, $0.end)) }.map {
                Range(start: Position(line: $0), end: Position(line: $0))
            }
        }
    }
    private struct Source: Encodable {
        var filename: String
        var data: Data
        var language = "Dockerfile"
    }
    private struct Warning: Encodable {
        var ruleName: String
        var description: String
        var url: String
        var detail: String
        var location: Location
    }
    private struct BuildError: Encodable {
        var message: String
        var location: Location
    }
    private struct LintReport: Encodable {
        var warnings: [Warning]
        var sources: [Source]
        var buildError: BuildError?
    }
    private struct Target: Encodable {
        var name: String?
        var isDefault: Bool?
        var description: String?
        var base: String
        var platform: String?
        var location: Location

        enum CodingKeys: String, CodingKey {
            case name, description, base, platform, location
            case isDefault = "default"
        }
    }
    private struct TargetList: Encodable {
        var targets: [Target]
        var sources: [Data]
    }
    private struct Parameter: Encodable {
        var name: String
        var description: String?
        var value: String?
        var required: Bool?
        var location: Location
    }
    private struct Outline: Encodable {
        var name: String?
        var description: String?
        var args: [Parameter]?
        var secrets: [Parameter]?
        var ssh: [Parameter]?
        var sources: [Data]
    }

    // MARK: Answers

    static func description() throws -> FrontendOutput {
        let list = [
            Description(
                name: "frontend.outline", description: "List all parameters current build target supports",
                opts: [.init(name: "target", description: "Target build stage")]),
            Description(name: "frontend.targets", description: "List all targets current build supports"),
            Description(name: "frontend.subrequests.describe", description: "List available subrequest types"),
        ]
        let rows = list.map { [$0.name.cutPrefix("frontend.") ?? $0.name, $0.version, $0.description] }
        return output(try encode(list), text: TextTable.text([["NAME", "VERSION", "DESCRIPTION"]] + rows, gap: 1))
    }

    static func targets(_ file: ParsedDockerfile, _ source: DockerfileSource) throws -> FrontendOutput {
        let targets = file.stages.enumerated().map { number, stage in
            Target(
                name: stage.name.nonEmpty, isDefault: number == file.stages.count - 1 ? true : nil,
                description: StageOutline.description(of: stage.name, in: stage.comments).nonEmpty,
                base: stage.baseName,
                platform: stage.platform.nonEmpty, location: Location([stage.lines]))
        }
        let list = TargetList(targets: targets, sources: [Data(source.bytes)])
        let rows = targets.map { target in
            let names = [target.name, target.isDefault == true ? "(default)" : nil].compactMap(\.self)
            return [names.joined(separator: " "), target.description ?? ""]
        }
        return output(try encode(list), text: TextTable.text([["TARGET", "DESCRIPTION"]] + rows, gap: 1))
    }

    /// The parameters of one target.
    static func outline(
        _ outline: StageOutline, of name: String, comments: [String], _ source: DockerfileSource
    ) throws -> FrontendOutput {
        let arguments = outline.arguments.values.sorted { ($0.lines.start, $0.name) < ($1.lines.start, $1.name) }
        let secrets = outline.secrets.sorted { $0.lines.start < $1.lines.start }
        let agents = outline.agents.sorted { $0.lines.start < $1.lines.start }
        let description = StageOutline.description(of: name, in: comments)
        let form = Outline(
            name: name.nonEmpty, description: description.nonEmpty,
            args: arguments.isEmpty
                ? nil
                : arguments.map {
                    Parameter(
                        name: $0.name, description: $0.description.nonEmpty, value: $0.value.nonEmpty,
                        location: Location([$0.lines]))
                }, secrets: parameters(secrets), ssh: parameters(agents), sources: [Data(source.bytes)])
        var text = ""
        if !name.isEmpty {
            let rows = [["TARGET:", name]] + (description.isEmpty ? [] : [["DESCRIPTION:", description]])
            text += TextTable.text(rows, gap: 1) + "\n"
        }
        if !arguments.isEmpty {
            let rows = arguments.map { [$0.name, $0.value, $0.description] }
            text += TextTable.text([["BUILD ARG", "VALUE", "DESCRIPTION"]] + rows, gap: 3) + "\n"
        }
        for (title, needs) in [("SECRET", secrets), ("SSH", agents)] where !needs.isEmpty {
            let rows = needs.map { [$0.name, $0.isRequired ? "true" : ""] }
            text += TextTable.text([[title, "REQUIRED"]] + rows, gap: 3) + "\n"
        }
        return output(try encode(form), text: text)
    }

    private static func parameters(_ needs: [StageOutline.Need]) -> [Parameter]? {
        guard !needs.isEmpty else { return nil }
        return needs.map {
            Parameter(name: $0.name, required: $0.isRequired ? true : nil, location: Location([$0.lines]))
        }
    }

    static func lint(
        _ violations: [Linter.Violation], failure: DockerfileError?, source: DockerfileSource
    ) -> FrontendOutput {
        let warnings = violations.map {
            Warning(
                ruleName: $0.rule.rawValue, description: $0.rule.detail, url: $0.rule.url, detail: $0.message,
                location: Location($0.lines))
        }
        let report = LintReport(
            warnings: warnings, sources: [Source(filename: source.filename, data: Data(source.bytes))],
            buildError: failure.map { BuildError(message: $0.message, location: Location($0.lines)) })
        var text = ""
        for violation in violations {
            let line = violation.lines.first?.start ?? 0
            text += "\nWARNING: \(violation.rule.rawValue) - \(violation.rule.url)\n\(violation.message)\n"
            text += "\(source.filename):\(line)\n"
        }
        if let failure { text += "\nERROR: \(failure.message)\n" }
        let fails = failure != nil || !violations.isEmpty
        // Encoding fixed structures of texts and numbers does not fail; an empty report would be the honest rest.
        var result = output((try? encode(report)) ?? [], text: text)
        result.metadata["result.statuscode"] = Array((fails ? "1" : "0").utf8)
        return result
    }

    private static func encode(_ value: some Encodable) throws -> [UInt8] {
        let encoder = JSONEncoder()
        encoder.outputFormatting = [.prettyPrinted, .sortedKeys, .withoutEscapingSlashes]
        return [UInt8](try encoder.encode(value))
    }

    private static func output(_ json: [UInt8], text: String) -> FrontendOutput {
        let metadata: [String: [UInt8]] = [
            "result.json": json, "result.txt": Array(text.utf8), "version": Array("1.0.0".utf8),
        ]
        return FrontendOutput(results: [], isMultiPlatform: false, metadata: metadata, warnings: [])
    }
}

extension String {
    fileprivate var nonEmpty: String? { isEmpty ? nil : self }
}

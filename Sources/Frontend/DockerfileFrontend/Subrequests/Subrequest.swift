internal import FoundationEssentials
internal import GoFormats
internal import LLB
internal import OCI
internal import SwiftProtobuf

/// The subrequests that a client can send instead of a build.
///
/// They return only metadata.
enum Subrequest: String {
    case lint = "frontend.lint"
    case outline = "frontend.outline"
    case targets = "frontend.targets"
    /// BuildKit's `describe` lists neither this nor `lint`.
    case convertLLB = "frontend.convertllb"
    case describe = "frontend.subrequests.describe"

    private static let version = "1.0.0"
    private static let convertLLBVersion = "0.1.0"

    /// Parses the `requestid` attribute.
    ///
    /// Returns nil for a build, and throws for an unknown subrequest.
    static func of(_ options: DockerfileOptions) throws(DockerfileError) -> Subrequest? {
        guard let name = options.attributes["requestid"], !name.isEmpty else { return nil }
        guard let request = Subrequest(rawValue: name) else {
            throw DockerfileError(.unsupportedSubrequest(name), "unsupported request \(name)")
        }
        return request
    }

    // MARK: Responses, in the JSON that BuildKit's clients read

    static func description() throws -> FrontendOutput {
        let requests: [(Subrequest, String)] = [
            (.outline, "List all parameters current build target supports"),
            (.targets, "List all targets current build supports"), (.describe, "List available subrequest types"),
        ]
        let list = requests.map { request, description in
            JSONValue([
                "name": request.rawValue, "version": version, "type": "rpc", "description": description,
                "opts": request == .outline
                    ? [JSONValue(["name": "target", "description": "Target build stage"])] : [],
                "metadata": ["result.json", "result.txt"].map { JSONValue(["name": $0, "description": ""]) },
            ])
        }
        let rows = requests.map { [$0.rawValue.cutPrefix("frontend.") ?? $0.rawValue, version, $1] }
        return try output(list.json, text: table([["NAME", "VERSION", "DESCRIPTION"]] + rows, gap: 1))
    }

    static func targets(_ file: ParsedDockerfile, _ source: DockerfileSource) throws -> FrontendOutput {
        var targets: [JSONValue] = []
        var rows = [["TARGET", "DESCRIPTION"]]
        for (number, stage) in file.stages.enumerated() {
            let isDefault = number == file.stages.count - 1
            let description = StageOutline.description(of: stage.name, in: stage.comments)
            targets.append(
                JSONValue(omittingEmpty: [
                    "name": stage.name, "default": isDefault, "description": description, "base": stage.baseName,
                    "platform": stage.platform, "location": location([stage.lines]),
                ]))
            let names = [stage.name, isDefault ? "(default)" : ""].filter { !$0.isEmpty }
            rows.append([names.joined(separator: " "), description])
        }
        return try output(JSONValue(["targets": targets, "sources": [base64(source)]]), text: table(rows, gap: 1))
    }

    /// Lists the build arguments, secrets and SSH agents of one target.
    static func outline(
        _ outline: StageOutline, of name: String, comments: [String], _ source: DockerfileSource
    ) throws -> FrontendOutput {
        let arguments = outline.arguments.values.sorted { ($0.lines.start, $0.name) < ($1.lines.start, $1.name) }
        let secrets = outline.secrets.sorted { $0.lines.start < $1.lines.start }
        let sshAgents = outline.sshAgents.sorted { $0.lines.start < $1.lines.start }
        let description = StageOutline.description(of: name, in: comments)
        let json = JSONValue(omittingEmpty: [
            "name": name, "description": description, "args": arguments.map(parameter),
            "secrets": secrets.map(parameter), "ssh": sshAgents.map(parameter), "sources": [base64(source)],
        ])
        var text = ""
        if !name.isEmpty {
            let rows = [["TARGET:", name]] + (description.isEmpty ? [] : [["DESCRIPTION:", description]])
            text += table(rows, gap: 1) + "\n"
        }
        if !arguments.isEmpty {
            let rows = arguments.map { [$0.name, $0.value, $0.description] }
            text += table([["BUILD ARG", "VALUE", "DESCRIPTION"]] + rows, gap: 3) + "\n"
        }
        for (title, needs) in [("SECRET", secrets), ("SSH", sshAgents)] where !needs.isEmpty {
            let rows = needs.map { [$0.name, $0.isRequired ? "true" : ""] }
            text += table([[title, "REQUIRED"]] + rows, gap: 3) + "\n"
        }
        return try output(json, text: text)
    }

    static func lint(
        _ violations: [Linter.Violation], failure: DockerfileError?, source: DockerfileSource
    ) throws -> FrontendOutput {
        let warnings = violations.map {
            JSONValue([
                "ruleName": $0.rule.rawValue, "description": $0.rule.detail, "url": $0.rule.url, "detail": $0.message,
                "location": location([$0.lines]),
            ])
        }
        let file = JSONValue(["filename": source.filename, "data": base64(source), "language": "Dockerfile"])
        let buildError = failure.map { JSONValue(["message": $0.message, "location": location($0.lines)]) }
        var text = ""
        for violation in violations {
            text += "\nWARNING: \(violation.rule.rawValue) - \(violation.rule.url)\n\(violation.message)\n"
            text += "\(source.filename):\(violation.lines.start)\n"
        }
        if let failure { text += "\nERROR: \(failure.message)\n" }
        var result = try output(
            JSONValue(["warnings": warnings, "sources": [file], "buildError": buildError]), text: text)
        result.metadata["result.statuscode"] = Array((failure != nil || !violations.isEmpty ? "1" : "0").utf8)
        return result
    }

    /// Lists a definition's operations by digest, in protobuf's JSON form; there is no text form.
    static func graph(_ definition: Pb_Definition) throws -> FrontendOutput {
        var operations: [String: JSONValue] = [:]
        for bytes in definition.def.map({ [UInt8]($0) }) {
            operations[Digest.of(bytes).description] = try json(Pb_Op(serializedBytes: bytes))
        }
        // Go's own encoder writes the metadata: with the names of the proto file, and 64-bit numbers without quotes.
        var plain = JSONEncodingOptions()
        plain.preserveProtoFieldNames = true
        plain.alwaysPrintInt64sAsNumbers = true
        let graph = JSONValue([
            "def": JSONValue(sorting: operations),
            "metadata": JSONValue(sorting: try definition.metadata.mapValues { try json($0, plain) }),
            "source": try json(definition.source),
        ])
        let metadata = ["result.json": graph.indented, "version": Array(convertLLBVersion.utf8)]
        return FrontendOutput(results: [], isMultiPlatform: false, metadata: metadata, warnings: [])
    }

    private static func json(
        _ message: some SwiftProtobuf.Message, _ options: JSONEncodingOptions = JSONEncodingOptions()
    ) throws -> JSONValue {
        var options = options
        options.useDeterministicOrdering = true
        let bytes: [UInt8] = try message.jsonUTF8Bytes(options: options)
        return .raw(bytes)
    }

    private static func parameter(_ argument: StageOutline.Argument) -> JSONValue {
        JSONValue(omittingEmpty: [
            "name": argument.name, "description": argument.description, "value": argument.value,
            "location": location([argument.lines]),
        ])
    }

    private static func parameter(_ need: StageOutline.Credential) -> JSONValue {
        JSONValue(["name": need.name, "required": need.isRequired ? true : nil, "location": location([need.lines])])
    }

    /// BuildKit writes one range per line.
    private static func location(_ lines: [LineRange]) -> JSONValue {
        let positions = lines.flatMap { $0.start...max($0.start, $0.end) }.map { JSONValue(["line": $0]) }
        return JSONValue(["ranges": positions.map { JSONValue(["start": $0, "end": $0]) }])
    }

    private static func base64(_ source: DockerfileSource) -> String { Data(source.bytes).base64EncodedString() }

    /// Aligns rows like Go's `tabwriter`: every cell but the last is padded to its column's width plus `gap`.
    private static func table(_ rows: [[String]], gap: Int) -> String {
        let widths = rows[0].indices.map { column in rows.map { $0[column].unicodeScalars.count }.max() ?? 0 }
        return rows.map { row in
            let padded = zip(row.dropLast(), widths).map { cell, width in
                cell + String(repeating: " ", count: width + gap - cell.unicodeScalars.count)
            }
            return padded.joined() + (row.last ?? "") + "\n"
        }.joined()
    }

    private static func output(_ json: JSONValue, text: String) throws -> FrontendOutput {
        let encoder = JSONEncoder()
        encoder.outputFormatting = [.prettyPrinted, .sortedKeys, .withoutEscapingSlashes]
        let metadata: [String: [UInt8]] = [
            "result.json": [UInt8](try encoder.encode(json)), "result.txt": Array(text.utf8),
            "version": Array(version.utf8),
        ]
        return FrontendOutput(results: [], isMultiPlatform: false, metadata: metadata, warnings: [])
    }
}

internal import GoFormats
package import LLB

/// The trees beside the result that an SBOM covers, as `BUILDKIT_SBOM_SCAN_CONTEXT` and `BUILDKIT_SBOM_SCAN_STAGE` say.
package struct ScanTargets: Sendable {
    static let contextArgument = "BUILDKIT_SBOM_SCAN_CONTEXT"
    static let stageArgument = "BUILDKIT_SBOM_SCAN_STAGE"
    /// Arguments that only the scan hears of.
    static let arguments: Set<String> = [contextArgument, stageArgument]

    /// Graphs by name: `context`, and stages.
    package var extras: [String: Pb_Definition] = [:]
    /// Whether the scan runs again although its result is known.
    package var ignoresCache = false

    /// The result alone.
    package init() {}

    /// The context if the target says so, and those of the stages it needs that say so of themselves.
    init(
        of stages: StageGraph, _ globals: GlobalArguments, context: DefinitionBuilder.Edge?,
        in builder: DefinitionBuilder
    ) throws {
        let target = stages.plans[stages.target]
        ignoresCache = target.ignoresCache
        if Self.isSet(Self.contextArgument, for: target, globals) {
            extras["context"] = try builder.definition(of: context)
        }
        for index in try stages.reachable().sorted() where index != stages.target {
            let stage = stages.plans[index]
            guard stage.isStage, Self.isSet(Self.stageArgument, for: stage, globals) else { continue }
            extras[stage.displayName] = try builder.definition(of: stage.root)
            ignoresCache = ignoresCache || stage.ignoresCache
        }
    }

    private static func isSet(_ name: String, for stage: StagePlan, _ globals: GlobalArguments) -> Bool {
        let declared = stage.variables.arguments.last { $0.name == name }?.value
        return includes(stage.displayName, value: declared ?? globals.variables[name] ?? "")
    }

    /// Whether a value, true, false or a list of names, means the stage.
    static func includes(_ stage: String, value: String) -> Bool {
        GoBool.parse(value) ?? value.split(separator: ",").contains { $0 == stage }
    }
}

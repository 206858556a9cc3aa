internal import FoundationEssentials
internal import GoFormats
package import LLB

/// The additional snapshots that an SBOM covers, selected by `BUILDKIT_SBOM_SCAN_CONTEXT` and
/// `BUILDKIT_SBOM_SCAN_STAGE`.
package struct ScanTargets: Sendable {
    static let contextArgument = "BUILDKIT_SBOM_SCAN_CONTEXT"
    static let stageArgument = "BUILDKIT_SBOM_SCAN_STAGE"
    /// The arguments that affect only the scan.
    static let arguments: Set<String> = [contextArgument, stageArgument]

    /// The definitions by name: `context` or a stage name.
    package var extras: [String: Pb_Definition] = [:]
    /// Whether the scan runs even if it is cached.
    package var ignoresCache = false

    /// Scans only the result.
    package init() {}

    /// Selects the context if the target enables that, and each required stage that enables its own scan.
    init(
        of stages: StageGraph, _ globals: GlobalArguments, context: BuildContext,
        in builder: DefinitionBuilder
    ) throws {
        let target = stages.plans[stages.target]
        ignoresCache = target.ignoresCache
        if Self.isSet(Self.contextArgument, for: target, globals) {
            if let failure = context.failure { throw failure }
            extras["context"] = try builder.definition(of: context.edge)
        }
        for index in try stages.reachable().sorted() where index != stages.target {
            let stage = stages.plans[index]
            guard stage.isStage, Self.isSet(Self.stageArgument, for: stage, globals) else { continue }
            let definition = try builder.definition(of: stage.root)
            try ConversionBudget.spend(definition.def.reduce(0) { $0 + $1.count })
            extras[stage.displayName] = definition
            ignoresCache = ignoresCache || stage.ignoresCache
        }
    }

    private static func isSet(_ name: String, for stage: StagePlan, _ globals: GlobalArguments) -> Bool {
        let declared = stage.variables.arguments.last { $0.name == name }?.value
        // The value is a Boolean or a list of stage names.
        let value = declared ?? globals.variables[name] ?? ""
        return GoBool.parse(value) ?? value.split(separator: ",").contains { $0 == stage.displayName }
    }
}

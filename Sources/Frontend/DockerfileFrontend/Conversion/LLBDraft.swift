internal import LLB

/// The LLB graph under construction, with its source Dockerfile and the linter.
struct LLBDraft {
    var builder = DefinitionBuilder()
    var linter: Linter
    private let sourceFile: Int32

    init(of dockerfile: DockerfileSource, _ linter: Linter) {
        sourceFile = builder.addSourceFile(dockerfile.info)
        self.linter = linter
    }

    /// Returns the source locations of an instruction.
    func locations(_ lines: LineRange) -> [Pb_Location] {
        var location = Pb_Location()
        location.sourceIndex = sourceFile
        location.ranges = lines.ranges
        return [location]
    }
}

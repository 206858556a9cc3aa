internal import FoundationEssentials
internal import LLB

/// LLB in the making, with the Dockerfile that its vertices come from and the warnings about that file.
struct LLBDraft {
    var builder = DefinitionBuilder()
    var linter: Linter
    private let sourceFile: Int32

    init(of dockerfile: DockerfileSource, _ linter: Linter) {
        var info = Pb_SourceInfo()
        info.filename = dockerfile.filename
        info.data = Data(dockerfile.bytes)
        info.definition = dockerfile.definition
        info.language = "Dockerfile"
        sourceFile = builder.addSourceFile(info)
        self.linter = linter
    }

    /// The vertices' place in the Dockerfile: one range a line, as BuildKit does.
    func locations(_ lines: LineRange) -> [Pb_Location] {
        var location = Pb_Location()
        location.sourceIndex = sourceFile
        location.ranges = (lines.start...max(lines.start, lines.end)).map { line in
            var range = Pb_Range()
            range.start.line = Int32(line)
            range.end.line = Int32(line)
            return range
        }
        return [location]
    }
}

internal import FoundationEssentials
internal import LLB

/// The LLB graph under construction, with its source Dockerfile and the linter.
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

    /// Returns the source locations of an instruction, with one range per line as in BuildKit.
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

internal import OCI
internal import Testing

@testable internal import DockerfileFrontend

struct ConversionTests {
    @Test func `a redeclared build argument keeps its position`() {
        var variables = StageVariables(escape: "\\")
        #expect(variables.argumentTexts.isEmpty)
        variables.declare(Instruction.Argument(name: "A", value: "1"))
        variables.declare(Instruction.Argument(name: "B", value: nil))
        variables.declare(Instruction.Argument(name: "A", value: "2"))
        #expect(variables.argumentTexts == ["|2", "A=2", "B="])
        #expect(variables.environment.texts == ["A=2"])
        #expect(variables.displayText("run echo $A", asShell: true, masking: ["A"]) == "RUN echo ****")
    }

    @Test func `used context paths are recorded, and a context error matters only if the context is used`() throws {
        var context = BuildContext(edge: nil, isLocal: true, excludes: [], failure: nil)
        _ = try context.edge(reading: "/a")
        #expect(context.usedPaths == ["/a"])
        let failure = DockerfileError(.fileNotFound, "no ignore file")
        var broken = BuildContext(edge: nil, isLocal: true, excludes: [], failure: failure)
        #expect(throws: failure) { _ = try broken.edge(reading: "/a") }
        #expect(broken.usedPaths.isEmpty)
    }

    @Test(arguments: [
        (["*.log"], "a.log", true), (["*.log"], "a/b.log", false), (["*.log"], "/a.log", false),
        (["*.log"], ".", false),
        (["*"], ".", true), (["*", "!a"], "b", true), (["*", "!b/a"], "b", false), (["*", "!a"], ".", false),
    ])
    func `a path counts as ignored only if no exception can include it again`(
        excludes: [String], path: String, isIgnored: Bool
    ) {
        let context = BuildContext(edge: nil, isLocal: true, excludes: excludes, failure: nil)
        #expect(context.ignores(path) == isIgnored)
    }

    @Test func `a target depends on its base and on the stages that it copies from`() throws {
        let text = "FROM a AS one\nFROM b AS two\nFROM one AS three\nCOPY --from=busybox /x /x\n"
        let file = try ParsedDockerfile(text)
        let options = try DockerfileOptions([:])
        var linter = Linter(try LintConfiguration(""))
        var globals = GlobalArguments(file, options, build: .host, target: .host)
        try globals.read(file, &linter)
        var stages = StageGraph(escape: file.directives.escape, coversAllStages: false)
        try stages.add(file.stages, FromResolver(globals: globals, options: options), &linter)
        try stages.findTarget("three")
        // The image of the COPY comes after the three stages.
        #expect(try stages.reachable() == [0, 2, 3])
        #expect(stages.stageCount == 3)
        #expect(throws: DockerfileError.self) { try stages.findTarget("four") }
    }
}

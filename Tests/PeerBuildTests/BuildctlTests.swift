internal import ArgumentParser
internal import Client
internal import GoFormats
internal import Interfaces
internal import Testing

@testable internal import PeerBuild

@Suite struct BuildctlTests {
    private func parse(_ line: String) throws -> any ParsableCommand {
        let arguments = line.split(separator: " ").map(String.init)
        return try BuildctlCommand.parseAsRoot(BuildxSyntax.normalized(arguments, of: BuildctlCommand.syntax))
    }

    private func plan(_ flags: String, environment: [String: String] = [:]) throws -> BuildPlan {
        guard let command = try parse("build " + flags) as? BuildctlBuild else { throw CancellationError() }
        return try BuildPlan(
            command, BuildPlan.ClientSystem(environment: environment, standardInput: { [] }, temporaryDirectory: { "" })
        )
    }

    @Test(arguments: [
        "--addr tcp://a:1 --wait b --no-cache", "-addr=tcp://a:1 -wait build -no-cache=true",
        "build --addr=tcp://a:1 --wait=1 --no-cache=false --no-cache",
    ])
    func `flags have one or two dashes, and global ones may follow the command`(line: String) throws {
        let command = try #require(try parse(line) as? BuildctlBuild)
        #expect(command.global.node.address == "tcp://a:1" && command.global.wait && command.noCache)
    }

    @Test func `options reach the frontend unchanged, with build arguments from the environment`() throws {
        let request = try plan(
            "--frontend gateway.v0 --opt source=a/b:1 --opt build-arg:A --opt build-arg:UNSET --opt label:a=b=c,d",
            environment: ["A": "1", "SOURCE_DATE_EPOCH": "2"]
        ).request
        #expect(request.frontend == "gateway.v0")
        #expect(
            request.attributes == [
                "source": "a/b:1", "build-arg:A": "1", "build-arg:SOURCE_DATE_EPOCH": "2", "label:a": "b=c,d",
            ])
    }

    @Test func `unlike buildx, it neither loads into Docker nor sends AWS credentials`() throws {
        let request = try plan(
            "--frontend f -o type=docker,name=a --export-cache type=s3,bucket=b",
            environment: ["AWS_ACCESS_KEY_ID": "k"]
        ).request
        #expect(request.exporters.map(\.target) == [.standardOutput])
        #expect(request.cacheExports.map(\.attributes) == [["bucket": "b"]])
    }

    @Test func `a flag without an effect gives a warning`() throws {
        #expect(try plan("--frontend f --registry-auth-tlscontext host=a,insecure=true").warnings.count == 1)
    }

    @Test(arguments: [
        "", "--frontend f --opt target", "--frontend f --local context=/absent", "--frontend f --allow all",
        "--frontend f --source-policy-file /absent",
    ])
    func `invalid values are errors`(flags: String) {
        #expect(throws: CommandError.self) { try plan(flags) }
    }

    private func render(_ template: String) throws -> String {
        let json =
            #"[{"id":"a","size":3,"labels":{"x.y":"1"},"platforms":[{"os":"linux"}]},{"id":"b","size":0,"labels":{}}]"#
        let value = try #require(JSONValue(parsing: Array(json.utf8)))
        return try GoTemplate(template).render(value, omitted: ["platforms": .array([])])
    }

    @Test(arguments: [
        ("{{range .}}{{.ID}}{{end}}", "ab"), ("{{len .}} workers", "2 workers"),
        ("{{(index . 1) | json}}", #"{"id":"b","size":0,"labels":{}}"#),
        (#"{{range .}}{{index .Labels "x.y"}}{{"\n"}}{{end}}"#, "1\n\n"), ("{{(index . 0).ID}}", "a"),
        ("{{range $i, $w := .}}{{$i}}={{$w.ID}} {{end}}", "0=a 1=b "),
        ("{{range .}} {{- if .Size -}} used {{- else}}free{{end}}{{end}}", "usedfree"),
        (#"{{range .}}{{if eq .ID "b"}}{{printf "%s:%d}}" .ID .Size}}{{end}}{{end}}"#, "b:0}}"),
        ("{{range .}}{{range .Platforms}}{{println .OS}}{{end}}{{end}}", "linux\n"),
        ("{{with index . 0}}{{.Labels}}{{end}}", "map[x.y:1]"),
    ])
    func `templates give the output of Go's`(template: String, output: String) throws {
        #expect(try render(template) == output)
    }

    @Test(arguments: [
        "{{.ID}}", "{{range .}}{{.Absent}}{{end}}", "{{range .}}", "{{end}}", "{{}}", "{{if}}{{end}}", "{{upper .}}",
        "{{$x}}",
        "{{index . 2}}", #"{{printf "%5d" 1}}"#, "{{. | }}", "{{len .) .}}", "{{(len .}}",
    ])
    func `a template that cannot be applied is an error`(template: String) {
        #expect(throws: CommandError.self) { try render(template) }
    }

    @Test(arguments: ["prune --format {{.Size", "debug dump-llb", "build --debug-json-cache-metrics stdout"])
    func `what is not supported is an error`(line: String) {
        #expect(throws: (any Error).self) { try parse(line) }
    }
}

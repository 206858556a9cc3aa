internal import ArgumentParser
internal import Client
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

    @Test(arguments: ["du --format {{.Size}}", "debug dump-llb", "build --debug-json-cache-metrics stdout"])
    func `what is not supported is an error`(line: String) {
        #expect(throws: (any Error).self) { try parse(line) }
    }
}

internal import ArgumentParser
internal import Client
internal import Foundation
internal import Interfaces
internal import Testing

@testable internal import PeerBuild

@Suite struct BuildPlanTests {
    private static func plan(
        _ arguments: [String], environment: [String: String] = [:], input: [UInt8] = []
    ) throws -> BuildPlan {
        let scratch = ScratchDirectories()
        defer { scratch.remove() }
        let system = BuildPlan.ClientSystem(
            environment: environment, standardInput: { input }, temporaryDirectory: scratch.make)
        return try BuildPlan(try BuildFlags.parse(BuildxSyntax.normalized(arguments)), system)
    }

    @Test(arguments: [
        (["--target", "t"], ["target": "t"]),
        (
            ["--build-arg", "A=b=c", "--build-arg", "HOMELAND", "--build-arg", "UNSET"],
            ["build-arg:A": "b=c", "build-arg:HOMELAND": "x"]
        ),
        (["--label", "k=v", "--label", "bare"], ["label:k": "v", "label:bare": ""]),
        (["--platform", "linux/amd64,linux/arm64"], ["platform": "linux/amd64,linux/arm64"]),
        (["--no-cache"], ["no-cache": ""]),
        (["--no-cache-filter", "a", "--no-cache-filter", "b"], ["no-cache": "a,b"]),
        (["--pull"], ["image-resolve-mode": "pull"]),
        (["--network", "none"], ["force-network-mode": "none"]),
        (["--network", "default"], [:]),
        (["--add-host", "h:1.2.3.4", "--add-host", "six=::1"], ["add-hosts": "h=1.2.3.4,six=::1"]),
        (["--add-host", "h:1.2.3.4,six:[::1]"], ["add-hosts": "h=1.2.3.4,six=::1"]),
        (["--shm-size", "1GB"], ["shm-size": "1073741824"]),
        (
            ["--no-cache=true", "--pull", "--pull=false", "--target=", "--platform", ""],
            ["no-cache": ""]
        ),
        (["--cgroup-parent", "p", "--target", "-t"], ["cgroup-parent": "p", "target": "-t"]),
        (
            ["-qm1k", "--memory-swap", "-1", "-c=2", "--resource", "cpu-quota=5", "--resource", "cpuset-cpus=0"],
            ["memory": "1024", "memswap": "-1", "cpushares": "2", "cpuquota": "5", "cpusetcpus": "0"]
        ),
        (
            ["--build-context", "context=/tmp"],
            ["context:context": "local:_context", "frontend.caps": "moby.buildkit.frontend.contexts+forward"]
        ),
        (
            ["--call", "outline,format=json"],
            ["requestid": "frontend.outline", "frontend.caps": "moby.buildkit.frontend.subrequests+forward"]
        ),
        (["--call", "build", "--check=false", "--policy", "disabled=true"], [:]),
        (
            ["--build-context", "b=docker-image://alpine"],
            ["context:b": "docker-image://alpine", "frontend.caps": "moby.buildkit.frontend.contexts+forward"]
        ),
        (
            ["--build-context", "d=/tmp"],
            ["context:d": "local:d", "frontend.caps": "moby.buildkit.frontend.contexts+forward"]
        ),
        (["--provenance", "mode=max", "--sbom", "true"], ["attest:provenance": "mode=max", "attest:sbom": ""]),
        (["--attest", "type=provenance,mode=min", "--provenance=false", "--sbom=false"], [:]),
        (
            ["--attest", #"type=sbom,generator=a.b/c,"ARG=d,e""#, "--attest", "type=provenance,disabled=true"],
            ["attest:sbom": #""ARG=d,e",generator=a.b/c"#]
        ),
        (["--cache-from", "r/c"], ["cache-imports": #"[{"Attrs":{"ref":"r/c"},"Type":"registry"}]"#]),
    ])
    func `flags become the frontend's attributes`(flags: [String], expected: [String: String]) throws {
        var attributes = try Self.plan(flags + ["/tmp"], environment: ["HOMELAND": "x"]).request.attributes
        #expect(attributes.removeValue(forKey: "filename") == "Dockerfile")
        #expect(attributes == expected)
    }

    @Test(
        arguments: [
            (["-o", "out"], "local", [:], SolveOptions.Target.directory("out")),
            (["-o", "-"], "tar", [:], .standardOutput),
            (["-o", "type=oci,dest=x.tar,compression=zstd"], "oci", ["compression": "zstd"], .file("x.tar")),
            (["-o", "type=tar,\"dest=a,b.tar\""], "tar", [:], .file("a,b.tar")),
            (["-o", "type=docker"], "docker", [:], .dockerEngine),
            (["--load"], "docker", [:], .dockerEngine),
            (["-o", "type=registry", "-t", "r/a", "-t", "r/b"], "image", ["push": "true", "name": "r/a,r/b"], .none),
            (["--save", "-t", "r/a"], "image", ["save": "true", "name": "r/a"], .none),
            (["--save", "--push", "-t", "r/a"], "image", ["push": "true", "save": "true", "name": "r/a"], .none),
            (["--push", "-t", "r/a"], "image", ["push": "true", "name": "r/a"], .none),
            (["-o", "type=image,name=r/x", "--push", "-t", "r/a"], "image", ["push": "true", "name": "r/a"], .none),
            (["-o", "type=oci,dest=x,tar=false", "--push=false", "-o", ""], "oci", ["tar": "false"], .layout("x")),
            (
                ["-o", "type=oci,dest=-", "--annotation", "index,manifest:k=v"], "oci",
                ["annotation-index.k": "v", "annotation-manifest.k": "v"], .standardOutput
            ),
        ] as [([String], String, [String: String], SolveOptions.Target)])
    func `outputs become exporters`(
        flags: [String], type: String, attributes: [String: String], target: SolveOptions.Target
    ) throws {
        let exporters = try Self.plan(flags + ["/tmp"]).request.exporters
        #expect(exporters == [SolveOptions.Exporter(type: type, attributes: attributes, target: target)])
    }

    @Test(arguments: [
        ["--save", "/tmp"],
        ["--push", "/tmp"], ["-o", "type=cake,dest=x", "/tmp"], ["-o", "dest=x", "/tmp"], ["-o", "type=local", "/tmp"],
        ["-o", "type=tar,\"dest=x", "/tmp"], ["--network", "bridge", "/tmp"], ["--secret", "src=x", "/tmp"],
        ["--secret", "id=a,src=/no/such/file", "/tmp"], ["--add-host", "h", "/tmp"], ["/no/such/directory"],
        ["-f", "/no/such/file", "/tmp"], ["-f", "-", "-"], ["--ssh", "default=/etc/hostname", "/tmp"],
        ["--build-context", "x", "/tmp"], ["--cache-to", "type=local,dest=/dev/null", "/tmp"],
        ["--build-context", "x=oci-layout:///no/layout", "/tmp"], ["-o", "-", "-o", "type=oci,dest=-", "/tmp"],
        ["--secret", "id=neither", "/tmp"], ["-f", "/etc/hostname", "-"],
    ])
    func `invalid flags, missing files and conflicting outputs are rejected`(arguments: [String]) {
        #expect(throws: CommandError.self) { try Self.plan(arguments) }
    }

    @Test(arguments: [
        "--priority soon", "--max-parallelism 0", "--timeout never", "--constraint disk", "--platform a/b/c/d",
        "--ulimit nofile", "--allow all", "-t UPPER", "--network bridge", "--add-host h:nowhere", "--resource disk=1",
        "--memory much", "--cpuset-cpus 3-1", "--call a,b", "--policy filename=p.rego", "-o type=oci,tar=false",
        "-o type=registry", "--no-cache --no-cache-filter a", "--attest type=x", "--secret src=x",
        "--cache-to mode=max",
    ])
    func `an invalid value is a usage error`(line: String) {
        let error = #expect(throws: CommandError.self) {
            try Self.plan(line.split(separator: " ").map(String.init) + ["/tmp"])
        }
        #expect(error?.isUsage == true)
    }

    @Test(arguments: ["--builder=b", "--debug", "--squash", "--rm", "--isolation=x", "--security-opt=x"])
    func `an ignored flag produces a warning`(flag: String) throws {
        let warnings = try Self.plan([flag, "-o", "type=cacheonly", "/tmp"]).warnings
        #expect(warnings.count == 1 && warnings[0].hasPrefix(flag.prefix { $0 != "=" } + " has no effect"))
    }

    @Test(.enabled(if: buildx != nil, "PEERBUILD_TEST_BUILDX names no docker-buildx"))
    func `every flag in the help of the real buildx is accepted, in all its forms`() throws {
        let (process, pipe) = (Process(), Pipe())
        process.executableURL = URL(fileURLWithPath: try #require(buildx))
        (process.arguments, process.environment) = (["build", "--help"], ["BUILDX_EXPERIMENTAL": "1"])
        process.standardOutput = pipe
        try process.run()
        let help = String(decoding: try pipe.fileHandleForReading.readToEnd() ?? Data(), as: UTF8.self)
        // `  -f, --file string   Name of…`; a switch has no type.
        let flags = help.matches(of: #/\n +(?:(-\w), )?(--[a-z-]+)( \w+)?  /#).filter { $0.2 != "--help" }
        #expect(flags.count > 30)
        // One command line for each way to write a flag.
        var lines = [[String]](repeating: [], count: 4)
        for flag in flags {
            let (long, short, value) = (String(flag.2), String(flag.1 ?? flag.2), flag.2 == "--progress" ? "none" : "1")
            let switches = [[long], [long + "=true"], [short + "=false"], [short]]
            let options = [[long, value], ["\(long)=\(value)"], [short, value], flag.1 == nil ? [] : [short + value]]
            for (index, form) in (flag.3 == nil ? switches : options).enumerated() { lines[index] += form }
        }
        for line in lines {
            #expect(try BuildCommand.parse(BuildxSyntax.normalized(line + ["context"])).options.context == "context")
        }
    }

    @Test func `--proxy-network is a switch`() throws {
        let arguments = BuildxSyntax.normalized(["--proxy-network", "--target", "t", "context"])
        #expect(try BuildFlags.parse(arguments).proxyNetwork)
    }

    @Test func `a local cache that does not exist yet is skipped with a warning`() throws {
        let plan = try Self.plan(["--cache-from", "type=local,src=/no/such/cache", "/tmp"])
        #expect(plan.request.cacheImports.isEmpty)
        #expect(plan.warnings.contains { $0.contains("/no/such/cache has no cache with the tag latest") })
    }

    @Test(arguments: [
        ("type=gha", ["token": "t", "url_v2": "https://results"]),
        ("type=gha,token=own", ["token": "own", "url_v2": "https://results"]),
        ("type=s3", ["access_key_id": "id", "secret_access_key": "s", "session_token": "session"]),
        ("type=s3,access_key_id=own", ["access_key_id": "own"]),
    ])
    func `remote caches take missing credentials from the environment`(
        flag: String, attributes: [String: String]
    ) throws {
        let environment = [
            "ACTIONS_RUNTIME_TOKEN": "t", "ACTIONS_RESULTS_URL": "https://results", "AWS_ACCESS_KEY_ID": "id",
            "AWS_SECRET_ACCESS_KEY": "s", "AWS_SESSION_TOKEN": "session",
        ]
        let request = try Self.plan(["--cache-to", flag, "--cache-from", flag, "/tmp"], environment: environment)
            .request
        #expect((request.cacheExports + request.cacheImports).map(\.attributes) == [attributes, attributes])
    }

    @Test(
        arguments: [
            ["--iidfile", "/no/such/id"], ["--metadata-file", "/tmp"], ["-o", "/dev/null"], ["-o", "/dev/null/x/y"],
            ["-o", "type=tar,dest=/dev/null/files.tar"],
        ])
    func `unwritable outputs are rejected before the build, with the path and the reason`(flags: [String]) throws {
        let error = #expect(throws: CommandError.self) { try Self.plan(flags + ["/tmp"]) }
        let text = try #require(error?.description)
        let path = try #require(flags[1].split(separator: "=").last)
        #expect(text.contains("\(path): cannot be written: "))
        #expect(["No such file", "Is a directory", "Not a directory"].contains { text.contains($0) }, "\(text)")
    }

    @Test func `the token of GitHub's cache goes to the server that the flag names`() throws {
        let flags = ["--cache-to", "type=gha,version=2,url=https://own,token=t", "/tmp"]
        let request = try Self.plan(flags, environment: ["ACTIONS_RESULTS_URL": "https://results"]).request
        #expect(request.cacheExports.map(\.attributes) == [["version": "2", "url": "https://own", "token": "t"]])
    }

    @Test func `type cacheonly has no exporter`() throws {
        let plan = try Self.plan(["-o", "type=cacheonly", "/tmp"])
        #expect(plan.request.exporters.isEmpty)
        #expect(plan.warnings.isEmpty)
        #expect(try Self.plan(["/tmp"]).warnings.count == 1)
    }

    @Test func `--network host requests the network.host entitlement`() throws {
        let request = try Self.plan(["--network", "host", "--allow", "security.insecure", "/tmp"]).request
        #expect(request.entitlements == ["network.host", "security.insecure"])
        #expect(request.attributes["force-network-mode"] == "host")
    }

    @Test func `standard input is accepted as a Dockerfile or as a context archive`() throws {
        let dockerfile = try Self.plan(["-"], input: Array("FROM scratch\n".utf8)).request
        #expect(Set(dockerfile.directories.keys) == ["context", "dockerfile"])
        let archive = try Self.plan(["-"], input: [0x1F, 0x8B, 8, 0]).request
        #expect(archive.directories.isEmpty)
        let path = try #require(archive.uploads.keys.first)
        #expect(archive.attributes["context"] == "http://buildkit-session" + path)
    }

    @Test func `a URL is a context that the node fetches`() throws {
        let request = try Self.plan(["-f", "sub/Dockerfile", "https://example.com/r.git#main"]).request
        #expect(request.attributes["context"] == "https://example.com/r.git#main")
        #expect(request.attributes["filename"] == "sub/Dockerfile")
        #expect(request.directories.isEmpty)
    }

    @Test func `a secret from a pipe is read once for all steps`() throws {
        let pipe = Pipe()
        try pipe.fileHandleForWriting.write(contentsOf: Data([1, 2, 3]))
        try pipe.fileHandleForWriting.close()
        let flags = ["--secret", "id=a,src=/dev/fd/\(pipe.fileHandleForReading.fileDescriptor)", "/tmp"]
        #expect(try withExtendedLifetime(pipe) { try Self.plan(flags) }.request.secrets == ["a": .content([1, 2, 3])])
    }

    @Test func `secrets come from files and variables`() throws {
        let flags = ["--secret", "id=a,env=X", "--secret", "id=b,src=/etc/hostname", "--secret", "id=V", "/tmp"]
        let secrets = try Self.plan(flags, environment: ["V": "1"]).request.secrets
        #expect(secrets == ["a": .environment("X"), "b": .file("/etc/hostname"), "V": .environment("V")])
    }

    @Test func `the metadata file has Base64-encoded descriptors as JSON objects`() throws {
        let descriptor = Data(#"{"size":3}"#.utf8).base64EncodedString()
        let data = BuildMetadata.json(of: ["containerimage.descriptor": descriptor, "image.name": "a"])
        let object = try #require(JSONSerialization.jsonObject(with: data) as? [String: Any])
        #expect((object["containerimage.descriptor"] as? [String: Int])?["size"] == 3)
        #expect(object["image.name"] as? String == "a")
    }

    @Test(
        arguments: [
            ("flag", [:] as [String: String], "flag", true),
            (nil, ["PEERBUILD_HOST": "p", "BUILDKIT_HOST": "b"], "p", true), (nil, ["BUILDKIT_HOST": "b"], "b", true),
            (nil, [:], nil, false),
        ] as [(String?, [String: String], String?, Bool)])
    func `the node's address comes from the flag, the environment or the default`(
        flag: String?, environment: [String: String], host: String?, isExplicit: Bool
    ) throws {
        func text(_ host: String) -> String { "tcp://\(host):1234" }
        let options = try ConnectionFlags.parse(flag.map { ["-H", text($0)] } ?? [])
        let choice = try options.choice(environment: environment.mapValues(text))
        #expect(choice.addresses == [host.map { .tcp(host: $0, port: 1234) } ?? .standard])
        #expect(choice.isExplicit == isExplicit)
    }
}

private let buildx = ProcessInfo.processInfo.environment["PEERBUILD_TEST_BUILDX"]

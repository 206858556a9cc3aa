internal import DockerfileFrontend
internal import LLB
internal import OCI
internal import Testing

struct FrontendTests {
    private func run(
        _ files: [String: String], _ attributes: [String: String] = [:], inputs: [String: Pb_Definition] = [:],
        session: String = ""
    ) async throws -> FrontendOutput {
        var environment = MemoryEnvironment(files: files)
        environment.sessionID = session
        return try await DockerfileBuild.run(attributes: attributes, environment: environment, inputs: inputs)
    }

    private func operations(_ output: FrontendOutput) throws -> [Pb_Op] {
        try output.results[0].definition.def.map { try DefinitionBuilder.decode([UInt8]($0)) }
    }

    /// The expected text is from an image that buildkitd 0.32 has built.
    @Test func `the container settings have the bytes of BuildKit's, which decide the image ID`() async throws {
        let dockerfile = """
            FROM scratch
            SHELL ["sh"]
            ONBUILD RUN a && b
            HEALTHCHECK --retries=2 --timeout=1s --interval=2s CMD ["c"]
            STOPSIGNAL 9
            LABEL z=1 a=<
            VOLUME /v
            ENTRYPOINT []
            CMD ["d"]
            ENV PATH=/p
            EXPOSE 80 443
            USER u
            """
        let config = try await run(["dockerfile/Dockerfile": dockerfile]).results[0].config
        let expected = #"""
            "config":{"User":"u","ExposedPorts":{"443/tcp":{},"80/tcp":{}},"Env":["PATH=/p"],"Cmd":["d"],\#
            "Volumes":{"/v":{}},"WorkingDir":"/","Labels":{"a":"\u003c","z":"1"},"StopSignal":"9","ArgsEscaped":true,\#
            "Healthcheck":{"Test":["CMD","c"],"Interval":2000000000,"Timeout":1000000000,"Retries":2},\#
            "OnBuild":["RUN a \u0026\u0026 b"],"Shell":["sh"]}
            """#
        #expect(String(decoding: config, as: UTF8.self).contains(expected))
    }

    /// With buildkitd 0.32, such an image has the time of its base image's last history entry.
    @Test func `an image without instructions does not get the epoch as its time`() async throws {
        let output = try await run(["dockerfile/Dockerfile": "FROM a"], ["build-arg:SOURCE_DATE_EPOCH": "1"])
        #expect(!String(decoding: output.results[0].config, as: UTF8.self).contains("1970-01-01T00:00:01Z"))
    }

    /// Each line is short, and copies or searches a value of 16 KiB.
    @Test(arguments: [
        "RUN true", "ENV b=$a", "ARG a", "LABEL b=$a", "FROM base", "ENV b=${a##*y}", "WORKDIR $a", "COPY $a /",
    ])
    func `every instruction that multiplies a long value counts against the budget`(line: String) async throws {
        struct Spent: Error {}
        let long = String(repeating: "x", count: 16 << 10)
        let start = "ARG a=\(long)\nFROM scratch AS base\nENV a=\(long)\n"
        func convert(_ count: Int) async throws {
            let text = start + (0..<count).map { _ in line + "\n" }.joined()
            try await ConversionBudget.$current.withValue(ConversionBudget { if $0 > 1 << 20 { throw Spent() } }) {
                let output = try await run(["dockerfile/Dockerfile": text], ["requestid": "frontend.lint"])
                if "\(output.metadata.mapValues { String(decoding: $0, as: UTF8.self) })".contains("Spent") {
                    throw Spent()
                }
            }
        }
        try await convert(1)
        await #expect(throws: Spent.self) { try await convert(100) }
    }

    @Test(arguments: [
        ("EXPOSE", " 1-1000", ""), ("COPY", " x", " /$a"), ("WORKDIR /$a", "\nCOPY x /", ""),
        ("WORKDIR /$a\nRUN", " --mount=type=tmpfs,target=x", " true"),
    ])
    func `ports, sources, mounts and the working directory count against the budget`(
        start: String, repeated: String, end: String
    ) async throws {
        struct Spent: Error {}
        func convert(_ count: Int) async throws {
            let text =
                "FROM scratch\nENV a=\(String(repeating: "x", count: 16 << 10))\n"
                + start + String(repeating: repeated, count: count) + end
            try await ConversionBudget.$current.withValue(ConversionBudget { if $0 > 1 << 20 { throw Spent() } }) {
                _ = try await run(["dockerfile/Dockerfile": text])
            }
        }
        try await convert(1)
        let error = await #expect(throws: DockerfileError.self) { try await convert(100) }
        #expect(error?.code == .limitExceeded)
    }

    @Test func `the error for a missing Dockerfile names the file`() async {
        await #expect(
            throws: DockerfileError(
                .fileNotFound, "failed to read dockerfile: open Dockerfile: no such file or directory")
        ) {
            try await run([:])
        }
        await #expect(
            throws: DockerfileError(.fileNotFound, "failed to read dockerfile: open a/B: no such file or directory")
        ) {
            try await run([:], ["filename": "a/B"])
        }
    }

    @Test func `a lowercase dockerfile is used as a fallback`() async throws {
        #expect(try await run(["dockerfile/dockerfile": "FROM scratch"]).results[0].definition.def.isEmpty)
    }

    @Test func `a Dockerfile-specific ignore file takes precedence`() async throws {
        let files = [
            "dockerfile/D": "FROM scratch\nCOPY . /", "dockerfile/D.dockerignore": "own",
            "context/.dockerignore": "common",
        ]
        let source = try operations(try await run(files, ["filename": "D"]))[0].source
        #expect(source.attrs["local.excludepatterns"] == #"["own"]"#)
    }

    @Test func `local sources carry the session that serves them`() async throws {
        let files = ["dockerfile/Dockerfile": "FROM scratch\nCOPY a /"]
        let source = try operations(try await run(files, session: "s1"))[0].source
        #expect(source.attrs["local.session"] == "s1")
        let other = try operations(try await run(files, ["local-sessionid:context": "s2"], session: "s1"))[0].source
        #expect(other.attrs["local.session"] == "s2")
    }

    @Test func `a frontend named by the client overrides the syntax directive`() async throws {
        let files = ["dockerfile/Dockerfile": "# syntax=example.com/other\nFROM scratch"]
        await #expect(throws: DockerfileError.self) { try await run(files) }
        _ = try await run(files, ["source": "dockerfile.v0", "cmdline": "dockerfile.v0"])
    }

    @Test func `errors carry the source file for an excerpt`() async throws {
        do {
            _ = try await run(["dockerfile/Dockerfile": "FROM a\nNOPE"])
            Issue.record("the build must fail")
        } catch let error as DockerfileError {
            #expect(error.source?.bytes == Array("FROM a\nNOPE".utf8))
            #expect(error.lines == [LineRange(2, 2)])
        }
    }

    @Test func `an input from another build keeps its vertices and its config`() async throws {
        let first = try await run(["dockerfile/Dockerfile": "FROM a\nENV X=1\nRUN x"])
        var attributes = ["context:lib": "input:k"]
        attributes["input-metadata:k"] =
            #"{"containerimage.config":"eyJhcmNoaXRlY3R1cmUiOiJhbWQ2NCIsIm9zIjoibGludXgiLCJjb25maWciOnsiRW52IjpbIlg9MSJdfX0="}"#
        let second = try await run(
            ["dockerfile/Dockerfile": "FROM lib\nRUN y"], attributes, inputs: ["k": first.results[0].definition])
        let bytes = second.results[0].definition.def
        #expect(bytes.starts(with: first.results[0].definition.def.dropLast()))
        #expect(try operations(second)[2].exec.meta.env.contains("X=1"))
    }

    @Test func `a policy can replace an image with another image, or with any source in a context`() async throws {
        var environment = MemoryEnvironment(files: ["dockerfile/Dockerfile": "FROM a\nCOPY --from=lib /x /"])
        let other = try Reference(parsing: "mirror.example/a:2")
        environment.replacements = [
            "docker.io/library/a:latest": .image(other), "docker.io/library/b:latest": .source("local://mine"),
        ]
        let output = try await DockerfileBuild.run(
            attributes: ["context:lib": "docker-image:b"], environment: environment, inputs: [:])
        let names = try operations(output).map(\.source.identifier)
        #expect(names.contains { $0.hasPrefix("docker-image://mirror.example/a:2@sha256:") })
        #expect(names.contains("local://mine"))
        environment.files = ["dockerfile/Dockerfile": "FROM b"]
        let changed = environment
        let error = await #expect(throws: DockerfileError.self) {
            try await DockerfileBuild.run(attributes: [:], environment: changed, inputs: [:])
        }
        #expect(error?.message.contains("ref mutated by policy to non-image") == true)
        #expect(error?.lines == [LineRange(1, 1)])
    }

    @Test func `result metadata has BuildKit's keys`() async throws {
        let output = try await run(["dockerfile/Dockerfile": "FROM a"], ["platform": "linux/arm64,linux/arm/v6"])
        #expect(
            Set(output.metadata.keys) == [
                "containerimage.config/linux/arm64", "containerimage.config/linux/arm/v6",
                "containerimage.base.config/linux/arm64", "containerimage.base.config/linux/arm/v6", "refs.platforms",
            ])
        let list = String(decoding: output.metadata["refs.platforms"] ?? [], as: UTF8.self)
        #expect(
            list == #"{"Platforms":[{"ID":"linux/arm64","Platform":{"architecture":"arm64","os":"linux"}},"#
                + #"{"ID":"linux/arm/v6","Platform":{"architecture":"arm","os":"linux","variant":"v6"}}]}"#)
        #expect(try await run(["dockerfile/Dockerfile": "FROM a"]).metadata["containerimage.config"] != nil)
    }

    @Test func `an unknown capability is rejected by name`() async {
        for name in ["moon", "moon+forward"] {
            let error = await #expect(throws: DockerfileError.self) {
                try await run(
                    ["dockerfile/Dockerfile": "FROM a"], ["frontend.caps": "moby.buildkit.frontend.inputs," + name])
            }
            #expect(error?.code == .unsupportedCapability("moon"))
        }
    }

    @Test(
        arguments: [
            "# syntax=a.example/b\nname: app", "#!/bin/b\r\n#syntax = a.example/b\r\n", "// syntax=a.example/b\nfn()",
            #"{"syntax": "a.example/b"}"#, "# syntax=a.example/b\n# escape=x\n",
        ],
        ["", "frontend.lint", "frontend.outline", "frontend.targets", "frontend.subrequests.describe", "frontend.own"])
    func `every request is forwarded to the frontend in the syntax directive`(text: String, request: String) async {
        let error = await #expect(throws: DockerfileError.self) {
            try await run(["dockerfile/Dockerfile": text], ["requestid": request, "frontend.caps": "moon+forward"])
        }
        #expect(error?.code == .frontendImage("a.example/b", line: "a.example/b"))
    }

    @Test func `a filter that names an unknown stage produces a warning`() async throws {
        let file = ["dockerfile/Dockerfile": "FROM a AS build\nFROM a AS unused\nFROM a"]
        let output = try await run(file, ["no-cache": "Build,unused,stage-2,biuld"])
        #expect(output.warnings.map(\.short) == ["--no-cache-filter biuld: Dockerfile has no such stage"])
    }

    @Test func `the lint subrequest returns warnings and a status`() async throws {
        let file = ["dockerfile/Dockerfile": "FROM a\nCMD x"]
        let output = try await run(file, ["requestid": "frontend.lint"])
        #expect(output.results.isEmpty)
        #expect(output.metadata["result.statuscode"] == Array("1".utf8))
        let json = String(decoding: output.metadata["result.json"] ?? [], as: UTF8.self)
        #expect(json.contains("\"ruleName\" : \"JSONArgsRecommended\""))
        let broken = try await run(["dockerfile/Dockerfile": "FROM a\nNOPE"], ["requestid": "frontend.lint"])
        #expect(String(decoding: broken.metadata["result.json"] ?? [], as: UTF8.self).contains("buildError"))
    }

    @Test func `targets are listed with their descriptions`() async throws {
        let file = ["dockerfile/Dockerfile": "# build compiles it\nFROM a AS build\nFROM scratch"]
        let output = try await run(file, ["requestid": "frontend.targets"])
        let text = String(decoding: output.metadata["result.txt"] ?? [], as: UTF8.self)
        #expect(text == "TARGET    DESCRIPTION\nbuild     compiles it\n(default) \n")
        #expect(
            try await run(file, ["requestid": "frontend.subrequests.describe"]).metadata["version"]
                == Array("1.0.0".utf8))
    }

    @Test func `the outline lists a target's inputs, including those of the stages that it depends on`() async throws {
        let text = """
            # v which version
            ARG v=1
            ARG unused=2
            FROM a:$v AS base
            # LEVEL how much
            ARG LEVEL=1
            RUN --mount=type=secret,id=s --mount=type=ssh,required x
            # out the result
            FROM base AS out
            ARG Z=${LEVEL}2
            RUN --mount=type=secret,id=t,required y
            """
        let output = try await run(
            ["dockerfile/Dockerfile": text], ["requestid": "frontend.outline", "build-arg:LEVEL": "7"])
        #expect(
            String(decoding: output.metadata["result.txt"] ?? [], as: UTF8.self) == """
                TARGET:      out
                DESCRIPTION: the result

                BUILD ARG   VALUE   DESCRIPTION
                v           1       which version
                LEVEL       7       how much
                Z           72      \("")

                SECRET   REQUIRED
                s        \("")
                t        true

                SSH       REQUIRED
                default   true


                """)
    }

    @Test func `a build that copies nothing from its context does not need one`() async throws {
        var environment = MemoryEnvironment(files: ["dockerfile/Dockerfile": "FROM a\nRUN x"])
        environment.missingLocals = ["context"]
        let output = try await DockerfileBuild.run(attributes: [:], environment: environment, inputs: [:])
        #expect(output.results.count == 1)
        environment.files["dockerfile/Dockerfile"] = "FROM a\nCOPY x /"
        await #expect(throws: DockerfileError.self) {
            try await DockerfileBuild.run(attributes: [:], environment: environment, inputs: [:])
        }
    }

    @Test func `frontend inputs replace the context and the Dockerfile, and must not be empty`() async throws {
        let tree = try await run(["dockerfile/Dockerfile": "FROM tree"]).results[0].definition
        let files = ["dockerfile/Dockerfile": "FROM scratch\nCOPY x /"]
        let copied = try await run(files, inputs: ["context": tree])
        #expect(try operations(copied)[0].source.identifier.hasPrefix("docker-image://docker.io/library/tree"))
        let part = try await run(files, ["contextsubdir": "sub/dir"], inputs: ["context": tree])
        #expect(try operations(part)[1].file.actions[0].copy.src == "/sub/dir")
        for name in ["context", "dockerfile"] {
            await #expect(
                throws: DockerfileError(.invalidAttribute, "invalid nil input definition to definition op")
            ) { try await run(files, inputs: [name: Pb_Definition()]) }
        }
    }

    @Test func `a Windows image keeps the OS version of its base`() async throws {
        var environment = MemoryEnvironment(files: ["dockerfile/Dockerfile": "FROM nano"])
        environment.configs["docker.io/library/nano:latest"] =
            #"{"architecture":"amd64","os":"windows","os.version":"10.0.1","rootfs":{"type":"layers","diff_ids":["sha256:"#
            + String(repeating: "a", count: 64) + #""]}}"#
        let output = try await DockerfileBuild.run(
            attributes: ["platform": "windows/amd64"], environment: environment, inputs: [:])
        #expect(String(decoding: output.results[0].config, as: UTF8.self).contains(#""os.version":"10.0.1""#))
        #expect(
            String(decoding: output.metadata["refs.platforms"] ?? [], as: UTF8.self)
                == #"{"Platforms":[{"ID":"windows/amd64","Platform":{"architecture":"amd64","os":"windows","os.version":"10.0.1"}}]}"#
        )
    }

    @Test func `the lint subrequest reports problems in all stages and the build error`() async throws {
        let text = "FROM scratch AS first\nCOPY $foo .\nFROM scratch\nCOPY $bar .\nCOPY --from=7 a b"
        let output = try await run(["dockerfile/Dockerfile": text], ["requestid": "frontend.lint"])
        let json = String(decoding: output.metadata["result.json"] ?? [], as: UTF8.self)
        #expect(json.contains("'$foo'") == false, "the build's error comes first")
        #expect(json.contains("invalid stage index 7"))
        let sound = try await run(
            ["dockerfile/Dockerfile": text.replacing("--from=7 ", with: "")], ["requestid": "frontend.lint"])
        let warnings = String(decoding: sound.metadata["result.json"] ?? [], as: UTF8.self)
        #expect(warnings.contains("'$foo'") && warnings.contains("'$bar'"))
    }

    @Test func `a remote file is used as the Dockerfile, and a remote archive as the context`() async throws {
        let url = "https://example.com/x"
        let plain = try await run(["\(url)/context": "FROM scratch\nCOPY a /a"], ["context": url])
        #expect(try operations(plain)[0].source.identifier == url)
        let archive = try await run(
            ["\(url)/context": "BZh9", "dockerfile/Dockerfile": "FROM scratch\nCOPY a /a"],
            ["context": url, "dockerfilekey": "dockerfile"])
        #expect(try operations(archive)[1].file.actions[0].copy.attemptUnpackDockerCompatibility)
    }
}

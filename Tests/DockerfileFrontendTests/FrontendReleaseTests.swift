internal import DockerfileFrontend
internal import Testing

/// What Dockerfile 1.27 to 1.29 have changed, as in BuildKit's `frontend/dockerfile` at the tag `dockerfile/1.29.0`.
struct FrontendReleaseTests {
    private static let base = """
        FROM user AS base
        ARG A=1
        ENV E=e F=f
        LABEL k=v
        VOLUME /data/ /other
        EXPOSE 80
        HEALTHCHECK CMD true
        SHELL ["/s"]
        STOPSIGNAL INT
        CMD ["c"]
        ONBUILD LABEL triggered=1

        """

    private func result(
        _ text: String, tag: String = "1.29-labs", _ more: [String: String] = [:]
    ) async throws -> String {
        let environment = MemoryEnvironment(files: [
            "dockerfile/Dockerfile": "# syntax=docker/dockerfile:\(tag)\n" + text
        ])
        do {
            return try Rendering.text(
                try await DockerfileBuild.run(attributes: more, environment: environment, inputs: [:]))
        } catch let error as DockerfileError {
            return error.message
        }
    }

    private func config(_ text: String) async throws -> String {
        String(try #require(try await result(Self.base + text).split(separator: "\n").first { $0.hasPrefix("config") }))
    }

    @Test func `resetting everything leaves only the default PATH`() async throws {
        let path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        #expect(try await config("FROM --reset=all base") == #"config linux/amd64 {"Env":["\#(path)"]}"#)
    }

    @Test(arguments: [
        ("cmd", "Cmd"), ("env", "E=e"), ("expose", "ExposedPorts"), ("healthcheck", "Healthcheck"), ("label", "\"k\""),
        ("onbuild", "triggered"), ("shell", "Shell"), ("stopsignal", "StopSignal"), ("user", "User"),
        ("volume", "Volumes"), ("workdir", "WorkingDir"),
    ])
    func `a reset removes its own field`(field: String, mark: String) async throws {
        #expect(try await !config("FROM --reset=\(field) base").contains(mark))
        #expect(try await config("FROM --reset=\(field == "cmd" ? "user" : "cmd") base").contains(mark))
    }

    @Test func `unset removes variables, arguments, labels and volumes`() async throws {
        let text = "FROM base\nENV N=E\nENV --unset $N A\nLABEL --unset k\nVOLUME --unset /data\nLABEL seen=<$E$A$F>"
        let config = try await config(text)
        #expect(["E=e", "\"k\"", "/data"].allSatisfy { !config.contains($0) }, "\(config)")
        #expect(["F=f", "/other", "<f>"].allSatisfy { config.contains($0) }, "\(config)")
        let history = ["ENV --unset E A", "LABEL --unset k", "VOLUME --unset [/data]"].map { "history (empty) " + $0 }
        #expect(try await result(Self.base + text).contains(history.joined(separator: "\n")))
    }

    @Test(arguments: [
        ("FROM --reset=Env a", "1.29-labs", "invalid FROM --reset value: \"Env\"; use all"),
        ("FROM a\nENV --unset A=1", "1.29-labs", "does not accept values: A=1"),
        ("FROM a\nLABEL --unset", "1.29-labs", "requires at least one argument"),
        ("FROM a\nENV --unset $NONE", "1.29-labs", "names can not be blank"),
        ("FROM a\nENV --unset A", "1.29", "docker/dockerfile:1.29-labs"),
        ("FROM --reset=env a", "1.26-labs", "docker/dockerfile:1.29-labs"),
        ("FROM a\nRUN --device=v/c=d x", "1.26", "add -labs"),
        ("FROM a\nCOPY --link --chown=0:app x /", "1.29", "use numeric uid[:gid] instead"),
        ("FROM a\nRUN --device=v/c=d x", "1.29", "result #"),
        ("FROM a\nEXPOSE 80 81", "1.29", "EXPOSE 80/tcp 81/tcp"),
        ("FROM a\nEXPOSE 80 81", "1.26", "EXPOSE [80/tcp 81/tcp]"),
        ("FROM a\nARG DB_PSW", "1.29", "SecretsUsedInArgOrEnv"),
        (#"FROM a\#nRUN echo C:\a \$B "C:\c""#, "1.29", #"RUN echo C:\a \$B "C:\c""#),
        (#"FROM a\#nENV A='a\bc'\#nLABEL x=${A#"a\b"}${A#'a\b'}"#, "1.29", "LABEL x=cc"),
    ])
    func `a release gives its own result`(text: String, tag: String, expected: String) async throws {
        let result = try await result(text, tag: tag)
        #expect(result.contains(expected), "\(result)")
    }

    @Test func `an empty group is the user's own, and was root`() async throws {
        func action(_ owner: String, _ tag: String) async throws -> [Substring] {
            try await result("FROM a\nCOPY --chown=\(owner) x /", tag: tag).split(separator: "\n")
                .filter { !$0.contains("COPY") }
        }
        #expect(try await action("6:", "1.29") == action("6", "1.29"))
        #expect(try await action("6:", "1.26") == action("6:0", "1.26"))
        #expect(try await action("6", "1.29") != action("6:0", "1.29"))
    }

    @Test func `an argument makes Git sources log their commands`() async throws {
        let (text, name) = ("FROM a\nADD https://h.test/r.git /", "build-arg:BUILDKIT_GIT_DEBUG_COMMANDS")
        #expect(try await result(text, [name: "1"]).contains("git.debugcommands"))
        #expect(try await !result(text, [name: "0"]).contains("git.debugcommands"))
        #expect(try await result(text, [name: "maybe"]).contains("use true or false"))
    }
}

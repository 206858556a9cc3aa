internal import DockerfileFrontend
internal import Testing

/// Tests `SOURCE_DATE_EPOCH` values that name a source instead of a number.
struct EpochTests {
    private static let url = "https://h/src.tar"
    private static let stage = """
        ARG SOURCE_DATE_EPOCH=source
        ARG NAME=src
        FROM scratch AS source
        ARG KIND=tar
        ADD https://h/$NAME.$KIND /
        FROM scratch
        """

    /// Returns the epoch of a build without local files.
    private func epoch(
        _ dockerfile: String, _ attributes: [String: String] = [:], serverTime: Int64? = nil,
        archiveTime: Int64? = nil, start: String = "BZh"
    ) async throws -> Int64? {
        var environment = MemoryEnvironment(files: [
            "dockerfile/Dockerfile": dockerfile, Self.url + "/Dockerfile": dockerfile,
        ])
        for name in ["context", "src.tar"] { environment.files[Self.url + "/" + name] = start }
        environment.serverTimes[Self.url] = serverTime
        environment.archiveTimes[Self.url] = archiveTime
        return try await DockerfileBuild.run(attributes: attributes, environment: environment, inputs: [:])
            .results[0].epoch
    }

    @Test(
        arguments: [
            ("FROM scratch", ["context": url, "build-arg:SOURCE_DATE_EPOCH": "context"]),
            ("FROM scratch", ["context:lib": url, "build-arg:SOURCE_DATE_EPOCH": "lib"]), (stage, [:]),
            (stage, ["build-arg:SOURCE_DATE_EPOCH": "SOURCE"]),
        ] as [(String, [String: String])])
    func `a download's epoch is the server's modification time, or else the archive's newest file time`(
        dockerfile: String, attributes: [String: String]
    ) async throws {
        #expect(try await epoch(dockerfile, attributes, serverTime: 7, archiveTime: 9) == 7)
        #expect(try await epoch(dockerfile, attributes, archiveTime: 9) == 9)
    }

    @Test(
        arguments: [
            ("FROM scratch", ["context:lib": "https://h/a.git#v1", "build-arg:SOURCE_DATE_EPOCH": "lib"]),
            ("ARG SOURCE_DATE_EPOCH=s\nFROM scratch AS s\nADD https://h/a.git#v1 /\nFROM scratch", [:]),
        ] as [(String, [String: String])])
    func `a repository's epoch is its commit time`(dockerfile: String, attributes: [String: String]) async throws {
        var environment = MemoryEnvironment(files: ["dockerfile/Dockerfile": dockerfile])
        environment.serverTimes["git://h/a.git#v1"] = 11
        let output = try await DockerfileBuild.run(attributes: attributes, environment: environment, inputs: [:])
        #expect(output.results[0].epoch == 11)
    }

    @Test func `a download with a checksum takes its epoch from the archive, not from the server`() async throws {
        let digest = "sha256:" + String(repeating: "a", count: 64)
        let pinned = Self.stage.replacing("ADD ", with: "ADD --checksum=\(digest) ")
        #expect(try await epoch(pinned, serverTime: 7, archiveTime: 9) == 9)
    }

    @Test func `a source without a time has no epoch`() async throws {
        #expect(try await epoch("FROM scratch", ["build-arg:SOURCE_DATE_EPOCH": "context"]) == nil)
        #expect(try await epoch(Self.stage, start: "plain") == nil)
        let image = ["context:lib": "docker-image://alpine", "build-arg:SOURCE_DATE_EPOCH": "lib"]
        #expect(try await epoch("FROM scratch", image) == nil)
    }

    @Test(arguments: [
        ("ADD https://h/a /\nADD https://h/b /", "must contain exactly one remote ADD"),
        ("ARG A", "must contain exactly one remote ADD"), ("ADD a /", "must be a single HTTP(S) or Git ADD"),
        ("ADD https://h/a /\nENV A=1", "unsupported ENV instruction"),
    ])
    func `an epoch stage that does more than download one file is rejected`(steps: String, reason: String) async throws
    {
        let error = await #expect(throws: DockerfileError.self) {
            try await epoch("ARG SOURCE_DATE_EPOCH=s\nFROM scratch AS s\n\(steps)\nFROM scratch")
        }
        #expect(error?.message.contains(reason) == true)
    }
}

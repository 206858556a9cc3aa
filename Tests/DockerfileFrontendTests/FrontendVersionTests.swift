internal import DockerfileFrontend
internal import FoundationEssentials
internal import LLB
internal import OCI
internal import Testing

/// Which frontend runs for a syntax directive, `BUILDKIT_SYNTAX` or the source of `gateway.v0`.
///
/// The tags are those that BuildKit v0.32 publishes (`.github/workflows/frontend.yml`).
struct FrontendVersionTests {
    private static let digest = "@sha256:" + String(repeating: "1", count: 64)
    private static let newSyntax = [
        "FROM a\nTELEPORT x", "FROM a\nCOPY --later x /", "FROM --later=x a", "FROM a\nRUN --mount=type=later x",
        "FROM a\nRUN --mount=type=cache,target=/c,later=1 x", "FROM a\nRUN --network=later x", "FROM a\nENV A=${B@Q}",
        "# check=later=1\nFROM a", "FROM a\nADD https://h.test/r.git?later=1 /", "FROM a\nENV --unset A",
        "FROM --reset=env a",
        "FROM a AS b\nONBUILD COPY --later x /\nFROM b",
    ]

    /// Returns the error of each way to name the image; nil where the built-in frontend has answered.
    private func errors(
        _ image: String, _ text: String = "FROM a", _ attributes: [String: String] = [:],
        replaced: [String: MemoryEnvironment.Replacement] = [:]
    ) async throws -> [DockerfileError?] {
        let other = "# syntax=other.test/frontend\n"
        let ways: [(first: String, more: [String: String], source: String?)] = [
            ("# syntax=\(image)\n", [:], nil), (other, ["build-arg:BUILDKIT_SYNTAX": image], nil),
            (other, ["cmdline": image], image), ("", [:], image),
        ]
        var errors: [DockerfileError?] = []
        for way in ways {
            var environment = MemoryEnvironment(files: ["dockerfile/Dockerfile": way.first + text])
            environment.replacements = replaced
            do {
                _ = try await DockerfileBuild.run(
                    attributes: attributes.merging(way.more) { $1 }, environment: environment, inputs: [:],
                    image: way.source)
                errors.append(nil)
            } catch let error as DockerfileError {
                errors.append(error)
            }
        }
        return errors
    }

    /// A source keeps its own `cmdline`; without one, the image follows the syntax directive.
    private func running(_ image: String) -> [DockerfileError.Code?] {
        let lines: [String?] = [image, image, nil, nil]
        return lines.map { DockerfileError.Code.frontendImage(image, line: $0) }
    }

    @Test(arguments: [
        "docker/dockerfile", "docker/dockerfile:1", "docker/dockerfile:labs", "docker/dockerfile:1-labs",
        "docker.io/docker/dockerfile:1.26", "index.docker.io/docker/dockerfile:1.26.0-labs",
        "docker/dockerfile-upstream:1.26.0", "docker/dockerfile:1.29", "docker/dockerfile:1.29.0-labs",
    ])
    func `the built-in frontend serves its own releases and the floating tags`(image: String) async throws {
        #expect(try await errors(image).allSatisfy { $0 == nil })
    }

    @Test(arguments: [
        "docker/dockerfile:1.4", "docker/dockerfile:1.7-labs", "docker/dockerfile:1.2", "docker/dockerfile:1.260",
        "docker/dockerfile:1.26.1", "docker/dockerfile:1.26.0-rc1", "docker/dockerfile:1.27", "docker/dockerfile:2",
        "docker/dockerfile:experimental", "docker/dockerfile:latest-labs", "docker/dockerfile-upstream:master",
        "docker/dockerfile" + digest, "docker/dockerfile:1.26" + digest, "docker/dockerfile-copy:1",
        "mirror.test/docker/dockerfile:1",
    ])
    func `any other version runs its image`(image: String) async throws {
        #expect(try await errors(image).map { $0?.code } == running(image))
    }

    @Test(arguments: newSyntax, ["", "frontend.lint", "frontend.outline", "frontend.convertllb"])
    func `a floating tag falls back to its image, and a fixed one does not`(text: String, request: String) async throws
    {
        let (image, attributes) = ("docker/dockerfile:1", ["requestid": request])
        let fallbacks = try await errors(image, text, attributes)
        #expect(fallbacks.map { $0?.code } == running(image))
        for (fallback, fixed) in zip(fallbacks, try await errors("docker/dockerfile:1.26", text, attributes))
        where request != "frontend.lint" || fixed != nil {
            let own = try #require(fixed)
            #expect(own.code == .syntax || own.code == .invalidInstruction)
            #expect(fallback?.message.hasPrefix(own.message + "; trying the frontend image " + image) == true)
            #expect(fallback?.lines == own.lines && fallback?.source != nil)
        }
    }

    @Test(arguments: [["requestid": "frontend.later"], ["frontend.caps": "later+forward"]])
    func `an unknown request falls back to the image of a floating tag`(attributes: [String: String]) async throws {
        let image = "docker/dockerfile:labs"
        #expect(try await errors(image, "FROM a", attributes).map { $0?.code } == running(image))
    }

    @Test func `an unknown argument of BuildKit has the image of a floating tag run`() async throws {
        let (image, later) = ("docker/dockerfile:1", ["build-arg:BUILDKIT_LATER": "1"])
        #expect(try await errors(image, "FROM a", later).map { $0?.code } == running(image))
        #expect(try await errors("docker/dockerfile:1.26", "FROM a", later).allSatisfy { $0 == nil })
        #expect(try await errors(image, "FROM a", ["build-arg:BUILDKIT_INLINE_CACHE": "1"]).allSatisfy { $0 == nil })
    }

    /// As in Dockerfile 1.29 (`dockerfile2llb/convert.go`); the trigger fails if it runs.
    @Test(
        arguments: [
            (nil, nil, .unsetVariable), ("1", nil, nil), (nil, "true", nil), ("0", "true", .unsetVariable),
            ("", nil, .unsetVariable), ("yes", nil, .invalidAttribute),
        ] as [(String?, String?, DockerfileError.Code?)])
    func `an argument turns off the triggers of bases`(
        given: String?, global: String?, code: DockerfileError.Code?
    )
        async throws
    {
        let name = "BUILDKIT_DISABLE_ONBUILD"
        let text = (global.map { "ARG \(name)=\($0)\n" } ?? "") + "FROM a AS b\nONBUILD ENV A=${B:?}\nFROM b"
        let attributes = given.map { ["build-arg:" + name: $0] } ?? [:]
        #expect(try await errors("docker/dockerfile:1.26", text, attributes).allSatisfy { $0?.code == code })
    }

    @Test func `an error that no release can cure needs no image`() async throws {
        let image = "docker/dockerfile:1"
        #expect(try await errors(image, "FROM a", ["target": "b"]).allSatisfy { $0?.code == .stageNotFound })
        #expect(try await errors(image, "FROM a\nENV A=${B:?}").allSatisfy { $0?.code == .unsetVariable })
        #expect(
            try await errors("docker/dockerfile:1.26-labs", "FROM a\nRUN --device=v/c=d x").allSatisfy { $0 == nil })
    }

    @Test func `a named context or a source policy replaces the built-in frontend too`() async throws {
        let image = "docker.io/docker/dockerfile:1"
        let context = ["context:docker/dockerfile:1": "docker-image://mirror.test/f"]
        #expect(try await errors(image, "FROM a", context).map { $0?.code } == running(image))
        let policy = [image: MemoryEnvironment.Replacement.image(try Reference(parsing: image + Self.digest))]
        #expect(try await errors(image, replaced: policy).map { $0?.code } == running(image))
    }

    /// The keys are those of BuildKit v0.32, `frontend/subrequests/convertllb`.
    @Test func `convertllb returns the operations of the build by digest`() async throws {
        struct Graph: Decodable {
            struct Operation: Decodable { var inputs: [[String: String]]? }
            struct Metadata: Decodable {
                enum CodingKeys: String, CodingKey { case ignoresCache = "ignore_cache" }
                var ignoresCache: Bool?
            }
            var def: [String: Operation]
            var metadata: [String: Metadata]
        }
        let environment = MemoryEnvironment(files: ["dockerfile/Dockerfile": "FROM a\nRUN x"])
        let built = try await DockerfileBuild.run(attributes: ["no-cache": ""], environment: environment, inputs: [:])
        let answer = try await DockerfileBuild.run(
            attributes: ["no-cache": "", "requestid": "frontend.convertllb"], environment: environment, inputs: [:])
        let graph = try JSONDecoder().decode(Graph.self, from: Data(answer.metadata["result.json"] ?? []))
        let digests = built.results[0].definition.def.map { Digest.of([UInt8]($0)).description }
        #expect(answer.results.isEmpty && Set(graph.def.keys) == Set(digests))
        #expect(graph.def[digests[1]]?.inputs == [["digest": digests[0]]])
        #expect(graph.metadata[digests[1]]?.ignoresCache == true)
    }
}

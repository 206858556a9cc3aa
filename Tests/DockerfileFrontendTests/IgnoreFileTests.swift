internal import LLB
internal import Testing

@testable internal import DockerfileFrontend

struct IgnoreFileTests {
    private static let copy: String = "FROM scratch\nCOPY . /\n"

    /// Returns the exclude patterns with which a build requests its context.
    private func excludes(_ files: [String: String], _ attributes: [String: String] = [:]) async throws -> String? {
        let output: FrontendOutput = try await DockerfileBuild.run(
            attributes: attributes, environment: MemoryEnvironment(files: files), inputs: [:])
        let operations: [Pb_Op] = try output.results[0].definition.def.map { try DefinitionBuilder.decode([UInt8]($0)) }
        return operations.compactMap { $0.source.attrs["local.excludepatterns"] }.first
    }

    private func expectRefusal(
        at place: String, _ files: [String: String], _ attributes: [String: String] = [:]
    ) async {
        let error: DockerfileError? = await #expect(throws: DockerfileError.self) {
            try await excludes(files, attributes)
        }
        #expect(error?.code == .unreadableFile)
        #expect(error?.message.split(separator: " ").first == "\(place):")
    }

    @Test(arguments: ["\n", "\r\n", "\r"])
    func `files are read with any line ends`(end: String) async throws {
        let files: [String: String] = [
            "dockerfile/Dockerfile": ["\u{FEFF}# note", "FROM scratch", "COPY . /"].joined(separator: end),
            "context/.dockerignore": ["\u{FEFF}# \u{FFFD}", "a", "b"].joined(separator: end),
        ]
        #expect(try await excludes(files) == #"["a","b"]"#)
    }

    @Test(arguments: [0, 0xFEFF, 0xFFFD] as [UInt32])
    func `every kind of ignore file is refused if a rule would be lost`(scalar: UInt32) async throws {
        let text: String = "a\r\n" + String(try #require(Unicode.Scalar(scalar))) + "b\r\n"
        await expectRefusal(at: ".dockerignore:2", ["dockerfile/Dockerfile": Self.copy, "context/.dockerignore": text])
        await expectRefusal(
            at: "Dockerfile.dockerignore:2",
            ["dockerfile/Dockerfile": Self.copy, "dockerfile/Dockerfile.dockerignore": text])
        await expectRefusal(
            at: "more/.dockerignore:2",
            ["dockerfile/Dockerfile": "FROM scratch\nCOPY --from=more . /\n", "more/.dockerignore": text],
            ["context:more": "local:more"])
    }

    @Test(arguments: ["# syntax=example.com/frontend\n" + copy, "ARG BUILDKIT_SBOM_SCAN_CONTEXT=true\nFROM scratch\n"])
    func `neither a frontend image nor a scanner gets a context whose rules are unreadable`(dockerfile: String) async {
        await expectRefusal(
            at: ".dockerignore:1", ["dockerfile/Dockerfile": dockerfile, "context/.dockerignore": "a\0"])
    }

    @Test func `a Dockerfile that is not text is refused with its line`() async {
        for text in ["FROM scratch\nC\0O\0", "FROM scratch\n\u{FEFF}USER app\n"] {
            await expectRefusal(at: "Dockerfile:2", ["dockerfile/Dockerfile": text])
        }
    }

    @Test func `the ignore file of Dockerfile also serves a file named in lower case`() async throws {
        let files: [String: String] = ["dockerfile/dockerfile": Self.copy, "dockerfile/Dockerfile.dockerignore": "a"]
        #expect(try await excludes(files) == #"["a"]"#)
    }
}

import DockerfileFrontend
import LLB
import OCI
import Testing

/// Tests SBOM options and the selection of what is scanned.
struct SBOMTests {
    @Test func `the generator and its parameters are parsed from one CSV line`() throws {
        let request = try #require(
            try SBOMRequest(["attest:sbom": "\"generator=localhost:5000/scan\",\"A=hello,world\",B"]))
        #expect(request.generator.description == "localhost:5000/scan:latest")
        #expect(request.parameters == ["A": "hello,world", "B": ""])
        #expect(try SBOMRequest(["attest:provenance": ""]) == nil)
        #expect(try SBOMRequest(["attest:sbom": "disabled=true"]) == nil)
        #expect(try SBOMRequest(["build-arg:BUILDKIT_ATTEST_SBOM": ""])?.parameters == [:])
        for wrong in ["generator=", "generator=A B", "\"generator=a"] {
            #expect(throws: DockerfileError.self) { try SBOMRequest(["attest:sbom": wrong]) }
        }
    }

    private static let dockerfile = """
        ARG BUILDKIT_SBOM_SCAN_CONTEXT=true
        FROM scratch AS files
        ARG BUILDKIT_SBOM_SCAN_STAGE=true
        COPY a /a
        FROM scratch AS unused
        ARG BUILDKIT_SBOM_SCAN_STAGE=true
        COPY a /b
        FROM files AS silent
        ARG BUILDKIT_SBOM_SCAN_STAGE=other,stage
        COPY a /c
        FROM scratch
        ARG BUILDKIT_SBOM_SCAN_STAGE=true
        COPY --from=silent /a /
        """

    @Test(
        arguments: [
            ([:], ["context", "files"]), (["build-arg:BUILDKIT_SBOM_SCAN_CONTEXT": "false"], ["files"]),
            (["build-arg:BUILDKIT_SBOM_SCAN_STAGE": "silent"], ["context", "silent"]),
            (["target": "files"], ["context"]),
        ] as [([String: String], [String])])
    func `the context and built stages are scanned if they opt in`(
        attributes: [String: String], names: [String]
    ) async throws {
        let environment = MemoryEnvironment(files: ["dockerfile/Dockerfile": Self.dockerfile])
        let output = try await DockerfileBuild.run(attributes: attributes, environment: environment, inputs: [:])
        let extras = output.results[0].scanTargets.extras
        #expect(extras.keys.sorted() == names)
        #expect(extras.values.allSatisfy { !$0.def.isEmpty })
    }
}

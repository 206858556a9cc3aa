import Testing

@testable import Provenance

/// Tests the value of `attest:provenance=`.
@Suite struct ProvenanceOptionsTests {
    private func options(_ text: String) throws -> ProvenanceOptions? {
        try ProvenanceOptions.of(["attest:provenance": text])
    }

    @Test func `provenance is off if it is not requested or is disabled`() throws {
        #expect(try ProvenanceOptions.of(["build-arg:X": "1", "attest:sbom": ""]) == nil)
        #expect(try options("disabled=true") == nil)
        #expect(try options("mode=max,disabled=true") == nil)
        #expect(try options("disabled=false") != nil)
    }

    @Test func `the defaults are max mode and the current SLSA version`() throws {
        let plain = try #require(try options(""))
        #expect(plain == ProvenanceOptions())
        #expect(plain.version.predicateType == "https://slsa.dev/provenance/v1")
        #expect(plain.mode == .max && plain.filename == "provenance.json" && !plain.isInlineOnly)
        #expect(try ProvenanceOptions.of(["build-arg:BUILDKIT_ATTEST_PROVENANCE": "mode=min"])?.mode == .min)
    }

    @Test func `all options are parsed, and quoted ones may contain commas`() throws {
        let text = """
            version=v0.2,mode=min,"builder-id=https://ci/1,2",filename=p.json,reproducible=true,inline-only=1,\
            complete-materials=t,capture-usage=true,other=1
            """
        let options = try #require(try options(text))
        #expect(options.version.predicateType == "https://slsa.dev/provenance/v0.2")
        #expect(options.mode == .min && options.builderID == "https://ci/1,2" && options.filename == "p.json")
        #expect(options.isReproducible && options.isInlineOnly && options.requiresCompleteMaterials)
        #expect(options.capturesUsage && options.unknown == ["other"])
        #expect(try self.options("mode=full")?.mode == .max)
    }

    @Test(arguments: [
        ("version=v2", "invalid provenance SLSA version: v2"), ("mode=all", "invalid mode \"all\""),
        ("reproducible=maybe", "failed to parse reproducible flag \"maybe\""), ("filename=../x", "invalid filename"),
    ])
    func `the error for an invalid value names it`(text: String, error: String) {
        let found = #expect(throws: ProvenanceError.self) { try options(text) }
        #expect(found?.description.hasPrefix(error) == true)
    }
}

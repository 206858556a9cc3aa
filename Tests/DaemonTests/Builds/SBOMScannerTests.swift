import Foundation
import LLB
import OCI
import SwiftProtobuf
import Testing

@testable import Coordinator

/// The step that runs a scanner image.
struct SBOMScannerTests {
    private static func scanner(_ parameters: [String: String] = [:]) throws -> SBOMScanner {
        var config = ImageConfig(platform: .host)
        config.config.entrypoint = ["/scan"]
        config.config.cmd = ["-v"]
        config.config.env = ["PATH=/bin", "BUILDKIT_SCAN_DESTINATION=/elsewhere"]
        return SBOMScanner(
            image: try Reference(parsing: "a.b/scan:1@\(Digest.of([1]))"), config: config, platform: .host,
            parameters: parameters)
    }

    private static func tree(_ text: String) throws -> Pb_Definition {
        var builder = DefinitionBuilder()
        let edge = builder.add(.source(.with { $0.identifier = "docker-image://\(text)" }))
        return try builder.definition(of: edge)
    }

    private static func step(in definition: Pb_Definition) throws -> (op: Pb_Op, name: String) {
        for bytes in definition.def {
            let op = try DefinitionBuilder.decode([UInt8](bytes))
            guard case .exec = op.op else { continue }
            let digest = Digest.of([UInt8](bytes)).description
            return (op, definition.metadata[digest]?.description_p["llb.customname"] ?? "")
        }
        throw DefinitionError("no step")
    }

    @Test func `the scanner step mounts the snapshots to scan and an output directory`() throws {
        let made = try Self.scanner(["X": "y=z"]).definition(
            name: "linux/amd64", core: try Self.tree("core"), extras: ["context": try Self.tree("context")],
            ignoresCache: false)
        let (op, name) = try Self.step(in: made)
        #expect(name == "[linux/amd64] generating sbom using a.b/scan:1")
        #expect(op.exec.meta.args == ["/scan", "-v"])
        #expect(op.exec.meta.cwd == "/")
        #expect(
            op.exec.meta.env == [
                "PATH=/bin", "BUILDKIT_SCAN_DESTINATION=/run/out/", "BUILDKIT_SCAN_SOURCE=/run/src/core/sbom",
                "BUILDKIT_SCAN_SOURCE_EXTRAS=/run/src/extras/", "BUILDKIT_SCAN_X=y=z",
            ])
        #expect(
            op.exec.mounts.map(\.dest)
                == ["/", "/run/out", "/run/src/core/sbom", "/run/src/extras/sbom-context", "/tmp"])
        #expect(op.exec.mounts.map(\.output) == [0, 1, -1, -1, -1])
        #expect(op.exec.mounts.map(\.input) == [0, -1, 1, 2, -1])
        let terminal = try DefinitionBuilder.decode([UInt8](try #require(made.def.last)))
        #expect(terminal.inputs.map(\.index) == [1])
    }

    @Test func `an empty snapshot is scanned as an empty directory`() throws {
        let made = try Self.scanner().definition(name: "a", core: Pb_Definition(), extras: [:], ignoresCache: true)
        let (op, _) = try Self.step(in: made)
        #expect(op.exec.mounts.first { $0.dest == "/run/src/core/sbom" }?.input == -1)
        #expect(!op.exec.meta.env.contains { $0.hasPrefix("BUILDKIT_SCAN_SOURCE_EXTRAS") })
    }
}

import Interfaces
import Testing

/// Builds that request the defaults of an earlier BuildKit.
@Suite struct CompatibilityVersionTests {
    private static func image(_ type: ExporterType = .image, _ attributes: [String: String] = [:]) -> ExporterRequest {
        ExporterRequest(type: type, attributes: attributes)
    }

    @Test func `an unknown compatibility version is rejected`() throws {
        #expect(try CompatibilityVersion(requested: 0) == .current)
        for version in CompatibilityVersion.allCases {
            #expect(try CompatibilityVersion(requested: Int64(version.rawValue)) == version)
        }
        for (number, reason) in [
            (11, "(supported: [10, 20, 30])"), (40, "upgrade PeerBuild (max supported: 30)"), (-1, ""),
        ] {
            let error = #expect(throws: BuildError.self) { try CompatibilityVersion(requested: Int64(number)) }
            #expect(error?.message.hasPrefix("unsupported compatibility-version \(number)") == true)
            #expect(error?.message.hasSuffix(reason) == true)
        }
    }

    @Test func `zstd is rejected for a release that did not support it`() throws {
        let zstd = ["compression": "zstd"]
        let error = #expect(throws: BuildError.self) {
            try CompatibilityVersion.release0_13.check([Self.image(), Self.image("oci", zstd)])
        }
        #expect(
            error?.message.hasPrefix("unsupported compatibility-version 10 feature oci exporter compression=zstd")
                == true)
        try CompatibilityVersion.release0_13.check([
            Self.image("image", ["compression": "gzip"]), Self.image("local", zstd),
        ])
        try CompatibilityVersion.release0_15.check([Self.image("image", zstd)])
    }

    @Test func `images of earlier releases have Docker's media types unless they need others`() {
        func types(_ exporter: ExporterRequest, _ version: CompatibilityVersion, attested: Bool = false) -> String? {
            version.attributes(of: exporter, hasAttestations: attested)["oci-mediatypes"]
        }
        #expect(types(Self.image(), .current) == nil)
        #expect(types(Self.image(), .release0_15) == "false")
        #expect(types(Self.image(), .release0_15, attested: true) == "true")
        #expect(types(Self.image("oci"), .release0_13) == "true")
        #expect(types(Self.image("image", ["oci-mediatypes": "true"]), .release0_13) == "true")
        #expect(types(Self.image("local"), .release0_13) == nil)
    }
}

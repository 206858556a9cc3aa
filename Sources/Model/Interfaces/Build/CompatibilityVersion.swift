/// The BuildKit release whose defaults a build uses, so that its image digests do not change.
package enum CompatibilityVersion: Int, Sendable, CaseIterable {
    case release0_13 = 10
    case release0_15 = 20
    case release0_31 = 30

    package static let current = release0_31

    /// Parses a client's value; 0 means the current version.
    ///
    /// - Throws: `BuildError` for an unknown version.
    package init(requested: Int64) throws(BuildError) {
        let known = Self.allCases.map(\.rawValue)
        guard requested != 0 else {
            self = .current
            return
        }
        if let version = Int(exactly: requested).flatMap(Self.init(rawValue:)) {
            self = version
            return
        }
        guard requested < Self.current.rawValue else {
            throw BuildError(
                "unsupported compatibility-version \(requested): upgrade PeerBuild "
                    + "(max supported: \(Self.current.rawValue))")
        }
        throw BuildError("unsupported compatibility-version \(requested) (supported: \(known))")
    }

    /// Rejects exporter options that the release did not support.
    package func check(_ exporters: [ExporterRequest]) throws(BuildError) {
        guard self == .release0_13 else { return }
        for exporter in exporters where Self.images.contains(exporter.type) {
            guard exporter.attributes["compression"] == "zstd" else { continue }
            throw BuildError(
                "unsupported compatibility-version \(rawValue) feature \(exporter.type) exporter compression=zstd; "
                    + "use another compression, or a later compatibility-version")
        }
    }

    /// Returns an exporter's attributes, completed with the release's defaults.
    package func attributes(of exporter: ExporterRequest, hasAttestations: Bool) -> [String: String] {
        guard self != .current, Self.images.contains(exporter.type) else { return exporter.attributes }
        // Before 0.31 the default was Docker's media types, unless the image needs OCI's.
        let usesOCITypes = exporter.type == .oci || hasAttestations
        return exporter.attributes.merging(["oci-mediatypes": "\(usesOCITypes)", "oci-artifact": "false"]) { own, _ in
            own
        }
    }

    private static let images: Set<ExporterType> = [.image, .oci, .docker]
}

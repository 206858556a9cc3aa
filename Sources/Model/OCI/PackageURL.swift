internal import GoFormats

/// The package URL of an image, as used by provenance, in-toto statements and scanners (purl-spec).
///
/// The form is `pkg:docker/NAMESPACE/NAME@TAG?platform=OS%2FARCHITECTURE`.
package struct PackageURL: Hashable, Sendable, CustomStringConvertible {
    /// The kinds of artifacts other than images.
    package enum File: Hashable, Sendable {
        /// A single blob of the repository.
        case blob
        /// A Git bundle that replaced the repository at this URL.
        case bundle(of: String)
    }

    package let description: String

    /// Creates the URL of an image, including its digest if the reference has one.
    ///
    /// An image from a client's OCI layout starts with `pkg:oci`.
    package init(of reference: Reference, platform: Platform? = nil, isLayout: Bool = false, file: File? = nil) {
        var plain = reference
        plain.tag = nil
        plain.digest = nil
        let name = plain.familiar.split(separator: "/").map { PercentEncoding.encode($0) }.joined(separator: "/")
        let tag = reference.tag ?? (reference.digest == nil ? "latest" : nil)
        var qualifiers: [(String, String)] = []
        if let digest = reference.digest { qualifiers.append(("digest", digest.description)) }
        if var platform {
            platform.osVersion = nil
            platform.osFeatures = nil
            qualifiers.append(("platform", platform.description))
        }
        switch file {
        case .blob: qualifiers.append(("ref_type", "blob"))
        case .bundle(let repository): qualifiers += [("ref_type", "bundle"), ("vcs_url", repository)]
        case nil: break
        }
        let query = qualifiers.map { "\($0)=\(PercentEncoding.encode($1, keeping: ":"))" }.joined(separator: "&")
        description =
            "pkg:\(isLayout ? "oci" : "docker")/" + name + (tag.map { "@" + PercentEncoding.encode($0) } ?? "")
            + (query.isEmpty ? "" : "?" + query)
    }

    /// Returns the registry image that a URL names; nil for OCI layouts, blobs, bundles and other URLs.
    package static func image(named url: String) -> Reference? {
        let scheme = "pkg:docker/"
        guard url.hasPrefix(scheme) else { return nil }
        let parts = url.dropFirst(scheme.count).split(separator: "?", maxSplits: 1)
        guard let place = parts.first else { return nil }
        var digest: String?
        for qualifier in parts.count > 1 ? parts[1].split(separator: "&") : [] {
            let pair = qualifier.split(separator: "=", maxSplits: 1).map(PercentEncoding.decode)
            if pair.first == "ref_type" { return nil }
            if pair.first == "digest", pair.count == 2 { digest = pair[1] }
        }
        let named = place.split(separator: "@", maxSplits: 1, omittingEmptySubsequences: false).map(
            PercentEncoding.decode)
        let text = named[0] + (named.count > 1 ? ":" + named[1] : "") + (digest.map { "@" + $0 } ?? "")
        return try? Reference(parsing: text)
    }
}

internal import GoFormats

/// The name of an image as provenance, in-toto statements and scanners write it (purl-spec):
/// `pkg:docker/NAMESPACE/NAME@TAG?platform=OS%2FARCHITECTURE`.
package struct PackageURL: Hashable, Sendable, CustomStringConvertible {
    /// What a name stands for when that is no image.
    package enum File: Hashable, Sendable {
        /// A single blob of the repository.
        case blob
        /// A bundle that took the place of a git repository, whose address is given.
        case bundle(of: String)
    }

    package let description: String

    /// Names an image, with its digest if the reference has one.
    ///
    /// One of a client's OCI layout begins with `pkg:oci`.
    package init(of reference: Reference, platform: Platform? = nil, isLayout: Bool = false, file: File? = nil) {
        var plain = reference
        (plain.tag, plain.digest) = (nil, nil)
        let name = plain.familiar.split(separator: "/").map { PercentEncoding.encode($0) }.joined(separator: "/")
        let tag = reference.tag ?? (reference.digest == nil ? "latest" : nil)
        var qualifiers: [(String, String)] = []
        if let digest = reference.digest { qualifiers.append(("digest", digest.description)) }
        if var platform {
            (platform.osVersion, platform.osFeatures) = (nil, nil)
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

    /// The image of a registry that a URL names; nil for layouts, blobs, bundles and URLs of other kinds.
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
        let named = place.split(separator: "@", maxSplits: 1, omittingEmptySubsequences: false).map(PercentEncoding.decode)
        let text = named[0] + (named.count > 1 ? ":" + named[1] : "") + (digest.map { "@" + $0 } ?? "")
        return try? Reference(parsing: text)
    }
}

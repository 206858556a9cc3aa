/// A request of the pull and discovery parts of the OCI distribution specification.
package enum DistributionRequest: Hashable, Sendable {
    /// `/v2/` itself, with which clients check the API and their credentials.
    case base
    case taggedManifest(repository: String, tag: String)
    /// The digest is nil here and below if it is valid but not SHA-256, so that nothing has it.
    case manifest(repository: String, Digest?)
    case blob(repository: String, Digest?)
    case tags(repository: String, Page)
    case referrers(repository: String, Digest?, artifactType: String?, Page)

    /// A part of a sorted list, selected by the parameters `n` and `last`.
    package struct Page: Hashable, Sendable {
        package var count: Int?
        package var last: String?

        package init(count: Int? = nil, last: String? = nil) {
            self.count = count
            self.last = last
        }

        /// Returns the page's names in order, and the `last` of the next page if there is one.
        package func select(from names: some Sequence<String>) -> (names: [String], next: String?) {
            let following = Set(names).filter { name in last.map { name > $0 } ?? true }.sorted()
            let page = Array(following.prefix(count ?? .max))
            return (page, page.count < following.count ? page.last : nil)
        }
    }

    /// Parses a percent-decoded path and its query.
    package init(path: String, query: [String: String]) throws(DistributionError) {
        guard path != "/v2", path != "/v2/" else {
            self = .base
            return
        }
        // A name may contain the words of the endpoints, so the endpoint is taken from the end.
        let parts = path.split(separator: "/", omittingEmptySubsequences: false).map(String.init)
        guard parts.count >= 5, parts.starts(with: ["", "v2"]) else { throw .unknownEndpoint }
        let (endpoint, reference) = (parts[parts.count - 2], parts[parts.count - 1])
        let name = parts[2..<parts.count - 2].joined(separator: "/")
        guard Reference.isRepository(name) else {
            throw DistributionError(
                .nameInvalid, "a repository name has lower-case letters and digits, separated by . _ - or /", name)
        }
        switch endpoint {
        case "manifests" where !reference.contains(":"): self = .taggedManifest(repository: name, tag: reference)
        case "manifests": self = .manifest(repository: name, try Self.digest(reference))
        case "blobs": self = .blob(repository: name, try Self.digest(reference))
        case "tags" where reference == "list": self = .tags(repository: name, try Self.page(query))
        case "referrers":
            let type = query["artifactType"].flatMap { $0.isEmpty ? nil : $0 }
            self = .referrers(
                repository: name, try Self.digest(reference), artifactType: type, Page(last: query["last"]))
        default: throw .unknownEndpoint
        }
    }

    package var repository: String? {
        switch self {
        case .base: nil
        case .taggedManifest(let name, _), .manifest(let name, _), .blob(let name, _), .tags(let name, _),
            .referrers(let name, _, _, _):
            name
        }
    }

    private static func digest(_ text: String) throws(DistributionError) -> Digest? {
        if let digest = Digest(text) { return digest }
        let hex = text.utf8.dropFirst("sha512:".utf8.count)
        guard text.hasPrefix("sha512:"), hex.count == 128, hex.allSatisfy("0123456789abcdef".utf8.contains) else {
            throw DistributionError(.digestInvalid, "a digest is sha256: and 64 lower-case hexadecimal digits", text)
        }
        return nil
    }

    private static func page(_ query: [String: String]) throws(DistributionError) -> Page {
        guard let text = query["n"], !text.isEmpty else { return Page(last: query["last"]) }
        guard let count = Int(text), count >= 0 else {
            throw DistributionError(.unsupported, status: 400, "n must be the number of tags to list", text)
        }
        return Page(count: count, last: query["last"])
    }
}

internal import GoFormats

/// A fully qualified image reference (distribution/reference grammar).
///
/// `alpine` is `docker.io/library/alpine:latest`. The part before the first `/` is a host if it contains `.` or `:`, or
/// is `localhost`.
package struct Reference: Hashable, Sendable {
    /// The maximum length of a repository name (distribution-spec, "Pulling manifests").
    package static let nameBytesMax = 255
    /// A DNS name with its final dot and a port.
    private static let hostBytesMax = 260

    /// Registry host with optional port, such as `docker.io`.
    package var host: String
    /// Path below the host, such as `library/alpine`.
    package var repository: String
    package var tag: String?
    package var digest: Digest?

    package init(host: String, repository: String, tag: String? = nil, digest: Digest? = nil) {
        self.host = host
        self.repository = repository
        self.tag = tag
        self.digest = digest
    }

    /// Parses a familiar or full name.
    ///
    /// Without tag and digest the tag is `latest`.
    package init(parsing text: String) throws(ReferenceError) {
        var rest = Substring(text)
        if let at = rest.lastIndex(of: "@") {
            guard let parsed = Digest(String(rest[rest.index(after: at)...])) else {
                throw ReferenceError(text, "the part after @ is not a sha256 digest")
            }
            digest = parsed
            rest = rest[..<at]
        }
        // As in Docker, `localhost:5000` without a path is a name with a tag.
        let lastSlash = rest.lastIndex(of: "/") ?? rest.startIndex
        if let colon = rest[lastSlash...].lastIndex(of: ":") {
            let tagText = String(rest[rest.index(after: colon)...])
            guard Self.isTag(tagText) else { throw ReferenceError(text, "\"\(tagText)\" is not a valid tag") }
            tag = tagText
            rest = rest[..<colon]
        }
        let first = rest.firstIndex(of: "/").map { rest[..<$0] }
        if let first,
            first.contains(".") || first.contains(":") || first == "localhost" || first.contains(where: \.isUppercase)
        {
            host = String(first)
            repository = String(rest[rest.index(after: first.endIndex)...])
        } else {
            host = "docker.io"
            repository = String(rest)
        }
        // The host goes into URLs and proofs as it is, where other characters would make it name another server.
        guard host.utf8.count <= Self.hostBytesMax, host.isAlphanumeric(or: "_.-:[]") else {
            throw ReferenceError(text, "the registry must be a host name or an address, with an optional port")
        }
        if host == "index.docker.io" { host = "docker.io" }
        // Docker Hub serves official images only under `library/`.
        if host == "docker.io" || host == "registry-1.docker.io", !repository.contains("/") {
            repository = "library/" + repository
        }
        guard Self.isRepository(repository) else {
            throw ReferenceError(text, "repository names are lower-case letters and digits, separated by . _ - or /")
        }
        if tag == nil && digest == nil { tag = "latest" }
    }

    private static func isTag(_ text: String) -> Bool {
        guard let first = text.utf8.first, text.utf8.count <= 128 else { return false }
        return (first.isASCIIAlphanumeric || first == UInt8(ascii: "_")) && text.isAlphanumeric(or: "_.-")
    }

    package static func isRepository(_ text: String) -> Bool {
        guard text.utf8.count <= nameBytesMax else { return false }
        return text.split(separator: "/", omittingEmptySubsequences: false).allSatisfy { part in
            guard let first = part.utf8.first, let last = part.utf8.last else { return false }
            let isAlphanumeric: (UInt8) -> Bool = {
                (UInt8(ascii: "a")...UInt8(ascii: "z")).contains($0)
                    || (UInt8(ascii: "0")...UInt8(ascii: "9")).contains($0)
            }
            return isAlphanumeric(first) && isAlphanumeric(last)
                && part.utf8.allSatisfy { isAlphanumeric($0) || "._-".utf8.contains($0) }
        }
    }

    /// Host and repository without tag and digest.
    package var name: String { host + "/" + repository }

    /// The familiar form: without `docker.io/library/`, keeping tag and digest.
    package var familiar: String {
        var text = name
        if host == "docker.io" {
            text = repository.hasPrefix("library/") ? String(repository.dropFirst("library/".count)) : repository
        }
        return text + suffix
    }

    private var suffix: String {
        (tag.map { ":" + $0 } ?? "") + (digest.map { "@" + $0.description } ?? "")
    }
}

extension Reference: CustomStringConvertible {
    /// The full form, such as `docker.io/library/alpine:latest`.
    package var description: String { name + suffix }
}

/// An invalid image reference.
package struct ReferenceError: Error, Hashable, CustomStringConvertible {
    package let description: String

    init(_ text: String, _ reason: String) { description = "invalid reference format: \"\(text)\": \(reason)" }
}

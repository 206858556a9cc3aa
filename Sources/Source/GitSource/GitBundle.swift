package import OCI

/// A file with a part of a repository, which lies in an image repository or in a client's layout (`git.bundle`).
///
/// It takes the place of the remote: nobody else is asked.
package struct GitBundle: Sendable, Hashable {
    private static let schemes = ["docker-image+blob://", "oci-layout+blob://"]

    /// The identifier of the blob as a source, such as `docker-image+blob://HOST/NAME@sha256:…`.
    package let identifier: String
    package let digest: Digest

    /// Reads the attribute; nil when there is none.
    init?(attributes: [String: String]) throws(GitError) {
        guard let text = attributes["git.bundle"], !text.isEmpty else { return nil }
        guard Self.schemes.contains(where: { text.hasPrefix($0) }), let at = text.lastIndex(of: "@"),
            let digest = Digest(String(text[text.index(after: at)...]))
        else {
            throw .attribute("git.bundle", text, "use docker-image+blob:// or oci-layout+blob:// and a digest after @")
        }
        // Clients look for these words.
        guard attributes["git.checksum"]?.isEmpty == false else {
            throw .attribute("git.bundle", text, "git.bundle requires git.checksum to be set")
        }
        identifier = text
        self.digest = digest
    }
}

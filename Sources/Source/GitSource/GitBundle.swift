package import OCI

/// A git bundle stored as a blob in a registry or in a client's OCI layout (`git.bundle`).
///
/// The bundle replaces the remote, which is never contacted.
package struct GitBundle: Sendable, Hashable {
    private static let schemes = ["docker-image+blob://", "oci-layout+blob://"]

    /// The source identifier of the blob, such as `docker-image+blob://HOST/NAME@sha256:…`.
    package let identifier: String
    package let digest: Digest

    /// Parses the attribute; returns nil if it is not set.
    init?(attributes: [String: String]) throws(GitError) {
        guard let text = attributes["git.bundle"], !text.isEmpty else { return nil }
        guard Self.schemes.contains(where: { text.hasPrefix($0) }), let at = text.lastIndex(of: "@"),
            let digest = Digest(String(text[text.index(after: at)...]))
        else {
            throw .attribute("git.bundle", text, "use docker-image+blob:// or oci-layout+blob:// and a digest after @")
        }
        // Clients match this text.
        guard attributes["git.checksum"]?.isEmpty == false else {
            throw .attribute("git.bundle", text, "git.bundle requires git.checksum to be set")
        }
        identifier = text
        self.digest = digest
    }
}

/// The client session that a source op names.
///
/// The source is read from that session, whichever build needs it.
package struct SourceSession: Hashable, Sendable {
    package var id: String
    /// The prefix of `PREFIX:ID`; the client then knows the directory as `PREFIX-NAME`.
    package var prefix: String

    /// Returns nil if the source names no session, in which case the requesting build's session is used.
    package init?(of source: Pb_SourceOp) {
        let attribute: String
        if source.identifier.hasPrefix("local://") {
            attribute = "local.session"
        } else if source.identifier.hasPrefix("oci-layout://") {
            attribute = "oci.session"
        } else {
            return nil
        }
        guard let text = source.attrs[attribute], !text.isEmpty else { return nil }
        let parts = text.split(separator: ":", maxSplits: 1, omittingEmptySubsequences: false).map(String.init)
        let hasPrefix = parts.count == 2 && !parts[1].isEmpty
        id = hasPrefix ? parts[1] : text
        prefix = hasPrefix ? parts[0] : ""
    }

    /// Returns the name under which the client serves a directory.
    package func name(of directory: String) -> String { prefix.isEmpty ? directory : prefix + "-" + directory }
}

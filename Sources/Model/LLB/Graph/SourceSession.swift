/// The client session that a source names: what it reads is asked for there, whichever build needs it.
package struct SourceSession: Hashable, Sendable {
    package var id: String
    /// Set in `PREFIX:ID`: the client knows the directory as `PREFIX-NAME`.
    package var prefix: String

    /// Nil when the source names none; then it belongs to the session of the build that asks for it.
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

    /// The name under which the client offers a directory.
    package func name(of directory: String) -> String { prefix.isEmpty ? directory : prefix + "-" + directory }
}

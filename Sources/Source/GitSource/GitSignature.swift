internal import Signatures

/// The required signature of a commit or of the tag that points to it (`git.sig.*`).
package struct GitSignature: Sendable, Hashable {
    /// Armored OpenPGP public keys, or SSH public keys with one per line.
    package var keys: String
    package var rejectsExpiredKeys = false
    package var requiresSignedTag = false
    /// Whether only the commit's own signature counts.
    package var ignoresTag = false

    /// Parses the attributes; returns nil if none is set.
    init?(attributes: [String: String]) throws(GitError) {
        guard attributes.keys.contains(where: { $0.hasPrefix("git.sig.") }) else { return nil }
        keys = attributes["git.sig.pubkey"] ?? ""
        guard !keys.isEmpty else { throw .attribute("git.sig.pubkey", "", "pass the public key of the signer") }
        rejectsExpiredKeys = attributes["git.sig.rejectexpired"] == "true"
        requiresSignedTag = attributes["git.sig.requiresignedtag"] == "true"
        ignoresTag = attributes["git.sig.ignoresignedtag"] == "true"
    }

    /// Verifies the tag, or the commit if there is no validly signed tag; `remote` is for messages.
    ///
    /// - Throws: `GitError.signature`.
    package func verify(commit: GitObject, tag: GitObject?, remote: String) async throws {
        do {
            if let tag, !ignoresTag {
                do { return try await verify(tag) } catch let failure as DetachedSignature.Failure {
                    if requiresSignedTag { throw failure }
                }
            } else if requiresSignedTag {
                throw DetachedSignature.Failure(description: "signed tag required but no signed tag found")
            }
            try await verify(commit)
        } catch let failure as DetachedSignature.Failure {
            throw GitError.signature(remote, failure.description)
        }
    }

    private func verify(_ object: GitObject) async throws {
        guard let signed = object.signed else {
            throw DetachedSignature.Failure(description: "git object is not signed")
        }
        guard var signature = DetachedSignature(signed.signature, keys: keys) else {
            // Clients match the start of the message.
            let what =
                signed.signature.contains("BEGIN SSH SIGNATURE")
                ? "failed to parse ssh public key" : "failed to read armored public key"
            throw DetachedSignature.Failure(
                description: what + ": git.sig.pubkey has no key of the signature's type")
        }
        signature.rejectsExpiredKeys = rejectsExpiredKeys
        try await signature.verify(signed.content)
    }
}

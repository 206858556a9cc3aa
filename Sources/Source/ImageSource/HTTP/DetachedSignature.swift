internal import Signatures

/// The OpenPGP signature that a download must have (`http.sig.signature`), and the keys it may be made with.
extension DetachedSignature {
    /// Reads the attributes; nil when there are none.
    init?(attributes: [String: String]) throws(HTTPSourceError) {
        let (keys, signature) = (attributes["http.sig.pubkey"], attributes["http.sig.signature"])
        guard keys != nil || signature != nil else { return nil }
        guard let keys, let signature, !keys.isEmpty, !signature.isEmpty else {
            let missing = signature?.isEmpty ?? true ? "http.sig.signature" : "http.sig.pubkey"
            throw .attribute(missing, "", "http signature verification requires both pubkey and signature")
        }
        guard let read = DetachedSignature(signature, keys: keys) else {
            throw .attribute("http.sig.pubkey", String(keys.prefix(40)), "use a public key in ASCII armor")
        }
        self = read
    }

    /// Checks the file at `path`; `url` is for messages.
    ///
    /// - Throws: `HTTPSourceError.signature` with the verifier's own words.
    func verify(_ path: String, url: String) async throws {
        do { try await verify(file: path) } catch let failure as DetachedSignature.Failure {
            throw HTTPSourceError.signature(url, failure.description)
        }
    }
}

internal import GoFormats
internal import TextFiles

/// The text of a file with certificates or a key.
package enum PEMFile {
    /// Reads the file, or throws a reason that says how to convert it.
    ///
    /// OpenSSL skips what it does not recognize, and asks for a passphrase at the terminal.
    package static func read(_ path: String) throws(TLSError) -> String {
        let notPEM: String =
            "\(path) is not in PEM form; convert DER with `openssl x509 -inform DER` or `openssl pkey -inform DER`, "
            + "and PKCS #12 with `openssl pkcs12 -nodes`"
        let text: String
        do { text = try TextFile.read(path, hasFreeText: true) } catch {
            throw TLSError(reason: error.cause == .nul ? "\(notPEM), or else: \(error)" : error.description)
        }
        guard !text.allSatisfy(\.isWhitespace) else {
            throw TLSError(reason: "\(path) is empty; check what has written it")
        }
        guard text.contains("-----BEGIN ") else { throw TLSError(reason: notPEM) }
        guard !text.contains("-----BEGIN ENCRYPTED "), !text.contains("Proc-Type: 4,ENCRYPTED") else {
            throw TLSError(reason: "\(path) has an encrypted key; decrypt it with `openssl pkey -in \(path) -out NEW`")
        }
        return text
    }
}

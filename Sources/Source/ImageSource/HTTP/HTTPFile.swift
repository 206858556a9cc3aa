internal import Foundation
package import OCI
internal import Signatures

/// Attributes of an http source, as a definition gives them.
package struct HTTPAttributes: Sendable, Hashable {
    package var checksum: Digest?
    package var filename: String?
    /// Permission bits of the file.
    package var mode: UInt32
    package var uid: UInt32
    package var gid: UInt32
    /// Name of the secret that holds the `Authorization` header.
    package var authHeaderSecret: String?
    /// `Accept` and `User-Agent`, by their names in small letters.
    package var headers: [String: String]
    /// The signature that the file must have.
    var signature: DetachedSignature?

    /// Permission bits of a downloaded file, unless `http.perm` says otherwise.
    private static let defaultMode: UInt32 = 0o600
    /// Headers that a definition may set.
    private static let ownHeaders: Set<String> = ["accept", "user-agent"]

    /// Reads `http.*` attributes; other headers than the allowed ones are left out, as in BuildKit.
    package init(attributes: [String: String]) throws(HTTPSourceError) {
        if let text = attributes["http.checksum"] {
            guard let digest = Digest(text) else {
                throw .attribute("http.checksum", text, "use sha256: and 64 hex digits")
            }
            checksum = digest
        }
        filename = attributes["http.filename"]
        let bits = try Self.number("http.perm", in: attributes)
        guard bits <= 0o7777 else {
            throw .attribute("http.perm", attributes["http.perm"] ?? "", "use permission bits such as 0644")
        }
        mode = bits == 0 ? Self.defaultMode : bits
        uid = try Self.number("http.uid", in: attributes)
        gid = try Self.number("http.gid", in: attributes)
        authHeaderSecret = attributes["http.authheadersecret"]
        signature = try DetachedSignature(attributes: attributes)
        let prefix = "http.header."
        headers = [:]
        for (name, value) in attributes where name.hasPrefix(prefix) {
            let header = name.dropFirst(prefix.count).lowercased()
            if Self.ownHeaders.contains(header) { headers[header] = value }
        }
    }

    /// A number as Go writes them: `0644` is octal, `0x1A4` hexadecimal, `420` decimal; 0 when there is none.
    private static func number(
        _ name: String, in attributes: [String: String]
    ) throws(HTTPSourceError) -> UInt32 {
        guard let text = attributes[name] else { return 0 }
        let digits = text.lowercased()
        let radixes = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8)]
        let number =
            if let (prefix, radix) = radixes.first(where: { digits.hasPrefix($0.0) && digits != $0.0 }) {
                UInt32(digits.dropFirst(prefix.count), radix: radix)
            } else {
                UInt32(digits)
            }
        guard let number else { throw .attribute(name, text, "use a non-negative number, with a leading 0 for octal") }
        return number
    }
}

/// A downloaded file: its bytes in the content store, and how it lies in the tree.
package struct HTTPFile: Sendable, Hashable {
    package var digest: Digest
    package var filename: String
    package var mode: UInt32
    package var uid: UInt32
    package var gid: UInt32
    /// Seconds since 1970 of the server's `Last-Modified`; a file without one is of 1970.
    package var modified: Int64?

    package init(
        digest: Digest, filename: String, mode: UInt32, uid: UInt32 = 0, gid: UInt32 = 0, modified: Int64? = nil
    ) {
        self.digest = digest
        self.filename = filename
        self.mode = mode
        self.uid = uid
        self.gid = gid
        self.modified = modified
    }

    /// The file's name: the attribute, else Content-Disposition, else the last element of the path.
    package static func name(attribute: String?, disposition: String?, url: String) -> String {
        if let attribute, !attribute.isEmpty { return plainName(attribute) }
        if let name = disposition.flatMap(ContentDisposition.filename), !name.isEmpty, !name.hasSuffix("/") {
            return plainName(name)
        }
        return plainName(URLComponents(string: url)?.path ?? "")
    }

    /// The last element of a path; `download` when it cannot name a file.
    private static func plainName(_ path: String) -> String {
        let path = path.trimmingCharacters(in: .whitespacesAndNewlines)
        let last = path.split(separator: "/").last.map(String.init) ?? ""
        let isName =
            !last.isEmpty && last != "." && last != ".." && last.utf8.count <= 255
            && !last.unicodeScalars.contains { $0.properties.generalCategory == .control }
        return isName ? last : "download"
    }
}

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

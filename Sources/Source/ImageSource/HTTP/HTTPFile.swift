internal import Foundation
internal import HTTP
package import OCI
internal import Signatures

/// The parsed attributes of an HTTP source.
package struct HTTPAttributes: Sendable, Hashable {
    package var checksum: Digest?
    package var filename: String?
    /// Permission bits of the file.
    package var mode: UInt32
    package var uid: UInt32
    package var gid: UInt32
    /// Name of the secret that holds the `Authorization` header.
    package var authHeaderSecret: String?
    /// The `Accept` and `User-Agent` headers, by lower-case name.
    package var headers: [String: String]
    /// The signature that the file must have.
    var signature: DetachedSignature?

    /// The default permission bits, which `http.perm` overrides.
    private static let defaultMode: UInt32 = 0o600
    /// Headers that a definition may set.
    private static let ownHeaders: Set<String> = ["accept", "user-agent"]

    /// Parses the `http.*` attributes.
    ///
    /// Headers that are not allowed are ignored, as in BuildKit.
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

    /// Parses a number in Go syntax (`0644`, `0x1A4` or `420`); returns 0 if the attribute is not set.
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

/// A downloaded file: its blob in the content store, and its metadata in the snapshot.
package struct HTTPFile: Sendable, Hashable {
    package var digest: Digest
    package var filename: String
    package var mode: UInt32
    package var uid: UInt32
    package var gid: UInt32
    /// The server's `Last-Modified` time in Unix seconds; without one, the file's time is 0.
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

    /// Chooses the file name: the attribute, else `Content-Disposition`, else the last element of the URL's path.
    package static func name(attribute: String?, disposition: String?, url: String) -> String {
        if let attribute, !attribute.isEmpty { return plainName(attribute) }
        if let name = disposition.flatMap(ContentDisposition.filename), !name.isEmpty, !name.hasSuffix("/") {
            return plainName(name)
        }
        return plainName(HTTPAddress(url, keepsPath: true)?.path.removingPercentEncoding ?? "")
    }

    /// Returns the last element of a path, or `download` if that is not a valid file name.
    private static func plainName(_ path: String) -> String {
        let path = path.trimmingCharacters(in: .whitespacesAndNewlines)
        let last = path.unicodeScalars.split(separator: "/").last.map(String.init) ?? ""
        let isName =
            !last.isEmpty && last != "." && last != ".." && last.utf8.count <= 255
            && !last.unicodeScalars.contains { $0.properties.generalCategory == .control }
        return isName ? last : "download"
    }
}

/// The required OpenPGP signature of a download (`http.sig.signature`), and the accepted keys.
extension DetachedSignature {
    /// Parses the attributes; returns nil if none is set.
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

    /// Verifies the file at `path`; `url` is for messages.
    ///
    /// - Throws: `HTTPSourceError.signature` with the verifier's message.
    func verify(_ path: String, url: String) async throws {
        do { try await verify(file: path) } catch let failure as DetachedSignature.Failure {
            throw HTTPSourceError.signature(url, failure.description)
        }
    }
}

internal import CJose
internal import CSodium
internal import Foundation

/// A JSON Web Signature in compact form (RFC 7515 §7.1), decoded and verified by libjose.
package struct JSONWebSignature: Sendable {
    package static let bytesMax = 16 << 10

    package let header: [UInt8]
    package let payload: [UInt8]
    private let parts: [String]

    /// Decodes the text without verifying it; nil if it is malformed or too long.
    package init?(_ text: String) {
        guard text.utf8.count <= Self.bytesMax, text.utf8.allSatisfy({ (0x21..<0x7F).contains($0) }) else { return nil }
        parts = text.split(separator: ".", omittingEmptySubsequences: false).map(String.init)
        let decoded = parts.compactMap(Self.decode)
        guard parts.count == 3, decoded.count == 3 else { return nil }
        header = decoded[0]
        payload = decoded[1]
    }

    /// Whether the signature is valid for a JSON Web Key, with the algorithm that the header names.
    package func isSigned(by key: String) -> Bool {
        guard let fields = try? JSONDecoder().decode(CurveKey.self, from: Data(key.utf8)), fields.crv == "Ed25519"
        else {
            return peerbuild_jose_verify(parts[0], parts[1], parts[2], key)
        }
        // libjose lacks this curve (RFC 8037).
        let message: [UInt8] = Array((parts[0] + "." + parts[1]).utf8)
        guard fields.use ?? "sig" == "sig", let point = Self.decode(fields.x),
            point.count == crypto_sign_publickeybytes(),
            let signature = Self.decode(parts[2]), signature.count == crypto_sign_bytes(), sodium_init() >= 0
        else { return false }
        return crypto_sign_verify_detached(signature, message, UInt64(message.count), point) == 0
    }

    private struct CurveKey: Decodable {
        let crv: String
        let x: String
        let use: String?
    }

    private static func decode(_ text: String) -> [UInt8]? {
        let capacity = text.utf8.count
        var bytes = [UInt8](repeating: 0, count: capacity)
        let count = capacity == 0 ? 0 : jose_b64_dec_buf(text, capacity, &bytes, capacity)
        return count > 0 ? Array(bytes.prefix(count)) : nil
    }
}

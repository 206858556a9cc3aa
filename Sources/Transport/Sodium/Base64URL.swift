internal import CSodium

/// The URL-safe Base64 without padding (RFC 4648 §5), as in JSON Web Tokens.
extension [UInt8] {
    package init?(base64URL text: String) {
        self.init(repeating: 0, count: text.utf8.count)
        var length: Int = 0
        let variant: Int32 = sodium_base64_VARIANT_URLSAFE_NO_PADDING
        guard sodium_base642bin(&self, text.utf8.count, text, text.utf8.count, "=", &length, nil, variant) == 0 else {
            return nil
        }
        removeLast(count - length)
    }

    package var base64URL: String {
        let capacity: Int = sodium_base64_encoded_len(count, sodium_base64_VARIANT_URLSAFE_NO_PADDING)
        var text: [CChar] = .init(repeating: 0, count: capacity)
        sodium_bin2base64(&text, capacity, self, count, sodium_base64_VARIANT_URLSAFE_NO_PADDING)
        return String(decoding: text.dropLast().map(UInt8.init(truncatingIfNeeded:)), as: UTF8.self)
    }
}

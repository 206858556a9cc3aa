internal import HTTP

/// The URL of a request to the recording proxy, and the other URLs that a server may take it for.
///
/// The server gets the path as the program wrote it. A policy that allows `/public/*` must therefore also judge
/// `/private`, which is what `/public/../private` means to most servers.
struct ProxyTarget: Sendable {
    /// The canonical origin, with the path and the query unchanged.
    let url: String
    /// The normalised forms, that of RFC 3986 §6.2.2 first; `url` may be among them.
    let normalForms: [String]
    /// Whether a server may find a segment `..` in the path.
    let leavesDirectory: Bool

    /// Nil unless the text is an HTTP or HTTPS URL.
    init?(_ text: String) {
        guard let url = HTTPAddress(text, keepsPath: true)?.canonical else { return nil }
        let address = url.utf8.prefix { $0 != UInt8(ascii: "?") }
        let parts = address.split(separator: UInt8(ascii: "/"), omittingEmptySubsequences: false).map { Array($0) }
        let query = String(decoding: url.utf8.dropFirst(address.count), as: UTF8.self)
        let origin = parts.prefix(3).map { String(decoding: $0, as: UTF8.self) }
        let strict = parts.dropFirst(3).map { Self.decoded($0, where: Self.isUnreserved) }
        // nginx decodes slashes before it resolves dots, Windows servers accept `\`, and Java servers drop `;…`.
        let lenient = strict.flatMap { segment in
            Self.decoded(segment) { "/\\".utf8.contains($0) }
                .split(omittingEmptySubsequences: false) { "/\\".utf8.contains($0) }
                .map { Array($0.prefix { $0 != UInt8(ascii: ";") }) }
        }
        let leavesDirectory = lenient.contains(Array("..".utf8))
        var forms: [String] = []
        // Otherwise the lenient form would only deny names with an escaped slash, such as npm's `@scope%2fname`.
        for segments in leavesDirectory ? [strict, lenient] : [strict] {
            for mergesSlashes in [false, true] {
                let form = (origin + Self.resolved(segments, mergesSlashes)).joined(separator: "/") + query
                if !forms.contains(form) { forms.append(form) }
            }
        }
        self.url = url
        self.leavesDirectory = leavesDirectory
        normalForms = forms
    }

    /// Removes dot segments (RFC 3986 §5.2.4); a path that names a directory keeps its final slash.
    private static func resolved(_ segments: [[UInt8]], _ mergesSlashes: Bool) -> [String] {
        var result: [String] = []
        for (number, segment) in segments.map({ String(decoding: $0, as: UTF8.self) }).enumerated() {
            if segment == ".." { _ = result.popLast() }
            let isDropped = segment == ".." || segment == "." || (mergesSlashes && segment.isEmpty)
            if !isDropped { result.append(segment) } else if number == segments.count - 1 { result.append("") }
        }
        return result
    }

    private static func isUnreserved(_ byte: UInt8) -> Bool {
        let character = Character(Unicode.Scalar(byte))
        return character.isASCII && (character.isLetter || character.isNumber || "-._~".contains(character))
    }

    /// Decodes the `%XX` of the bytes that `isDecoded` selects.
    private static func decoded(_ bytes: [UInt8], where isDecoded: (UInt8) -> Bool) -> [UInt8] {
        var (result, rest) = ([UInt8](), bytes[...])
        while let byte = rest.popFirst() {
            if byte == UInt8(ascii: "%"), rest.count >= 2,
                let value = UInt8(String(decoding: rest.prefix(2), as: UTF8.self), radix: 16), isDecoded(value)
            {
                result.append(value)
                rest = rest.dropFirst(2)
            } else {
                result.append(byte)
            }
        }
        return result
    }
}

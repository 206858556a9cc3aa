/// One challenge of a `WWW-Authenticate` header (RFC 9110 §11.6.1).
struct AuthChallenge: Sendable, Hashable {
    /// The scheme in lower case, such as `bearer`.
    var scheme: String
    /// The parameters, by lower-case name.
    var parameters: [String: String]

    /// Parses all challenges of a header value, `scheme name=value, name="quoted value", scheme …`.
    ///
    /// Malformed parts are ignored.
    static func parse(_ header: String) -> [AuthChallenge] {
        var rest = Array(header.utf8)[...]
        var result: [AuthChallenge] = []
        while true {
            rest = rest.drop(while: ", \t".utf8.contains)
            let word = token(&rest).lowercased()
            guard !word.isEmpty else { return result }
            rest = rest.drop(while: " \t".utf8.contains)
            if rest.first == UInt8(ascii: "="), !result.isEmpty {
                rest = rest.dropFirst().drop(while: " \t".utf8.contains)
                result[result.count - 1].parameters[word] = value(&rest)
            } else {
                result.append(AuthChallenge(scheme: word, parameters: [:]))
            }
        }
    }

    private static func token(_ rest: inout ArraySlice<UInt8>) -> String {
        let token = rest.prefix { !" \t=,\"".utf8.contains($0) }
        rest = rest.dropFirst(token.count)
        return String(decoding: token, as: UTF8.self)
    }

    /// Consumes a token or a quoted string.
    private static func value(_ rest: inout ArraySlice<UInt8>) -> String {
        guard rest.first == UInt8(ascii: "\"") else { return token(&rest) }
        rest.removeFirst()
        var text: [UInt8] = []
        while let byte = rest.popFirst(), byte != UInt8(ascii: "\"") {
            text.append(byte == UInt8(ascii: "\\") ? rest.popFirst() ?? byte : byte)
        }
        return String(decoding: text, as: UTF8.self)
    }
}

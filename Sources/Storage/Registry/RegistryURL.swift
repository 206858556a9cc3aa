internal import Foundation

/// The little of URLs that the registry protocol needs.
enum RegistryURL {
    private static let unreserved = CharacterSet(
        charactersIn: "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-._~")

    /// `text` with everything escaped that is not unreserved (RFC 3986 §2.3).
    static func queryEscaped(_ text: String) -> String {
        text.addingPercentEncoding(withAllowedCharacters: unreserved) ?? text
    }

    /// A `Location` header as an absolute address: absolute already, or relative to `origin`.
    static func absolute(_ location: String, origin: String) -> String {
        if location.hasPrefix("http://") || location.hasPrefix("https://") { return location }
        return location.hasPrefix("/") ? origin + location : origin + "/" + location
    }

    static func adding(query: String, to url: String) -> String {
        url + (url.contains("?") ? "&" : "?") + query
    }
}

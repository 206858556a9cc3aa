/// URL helpers for the registry protocol.
enum RegistryURL {
    /// Resolves a `Location` header against `origin`, unless it is absolute.
    static func absolute(_ location: String, origin: String) -> String {
        if location.hasPrefix("http://") || location.hasPrefix("https://") { return location }
        return location.hasPrefix("/") ? origin + location : origin + "/" + location
    }

    static func adding(query: String, to url: String) -> String {
        url + (url.contains("?") ? "&" : "?") + query
    }
}

/// The head of a client's request.
///
/// The server takes `GET` and `HEAD` only, so there is no body.
package struct HTTPServerRequest: Sendable {
    package var method: String
    /// Begins with a slash; percent escapes are decoded.
    package var path: String
    /// Decoded; of several values with one name the last counts.
    package var query: [String: String]
    /// By lower-case name.
    package var headers: [String: String]

    package init(method: String = "GET", path: String, query: [String: String] = [:], headers: [String: String] = [:]) {
        self.method = method
        self.path = path
        self.query = query
        self.headers = headers
    }

    /// Whether the client has asked for this machine by a name that nobody else can give out.
    ///
    /// A web site can point its own name at 127.0.0.1 (DNS rebinding); the browser then sends that name. The port does not
    /// count, because tunnels change it.
    package var hasLoopbackHost: Bool {
        guard let host = headers["host"]?.lowercased() else { return true }  // Browsers always send one.
        if host == "[::1]" || host.hasPrefix("[::1]:") { return true }
        let name = host.prefix { $0 != ":" }
        let parts = name.split(separator: ".", omittingEmptySubsequences: false)
        return name == "localhost" || (parts.count == 4 && parts[0] == "127" && parts.allSatisfy { UInt8($0) != nil })
    }
}

internal import IPAddresses

/// A request to an `HTTPServer`; it has no body, because only `GET` and `HEAD` are served.
package struct HTTPServerRequest: Sendable {
    package var method: String
    /// The percent-decoded path, starting with a slash.
    package var path: String
    /// The decoded query parameters; the last of several values wins.
    package var query: [String: String]
    /// The headers, by lower-case name.
    package var headers: [String: String]
    /// The client's verified certificate in DER; only a handler gets it.
    package var certificate: [UInt8]?
    /// The client's address; only a handler gets it.
    package var address = ""

    /// Whether the `Host` header is `localhost` or a loopback address.
    ///
    /// This check prevents DNS rebinding: a web site can point its own name at 127.0.0.1, but the browser then sends
    /// that name. The port is ignored, because tunnels change it.
    package var hasLoopbackHost: Bool {
        guard let host = headers["host"]?.lowercased() else { return true }  // Browsers always send one.
        return IPAddress.isLoopback(authority: host)
    }
}

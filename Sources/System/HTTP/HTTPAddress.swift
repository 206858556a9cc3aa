internal import CCurl

/// A URL as libcurl parses it, so that decisions about a host concern the host that is contacted.
package struct HTTPAddress: Sendable, Hashable {
    /// The whole URL.
    package let url: String
    /// In lower case, without `://`.
    package let scheme: String
    /// In lower case; an IPv6 address is in brackets.
    package let host: String
    /// Nil when the URL names no port.
    package let port: String?
    /// The host in its original case, and without brackets.
    package let hostName: String
    /// Starts with a slash, and keeps its escapes.
    package let path: String

    /// Parses `url`, relative to `base` if there is one; nil when it is malformed.
    ///
    /// The segments `.` and `..` are resolved, unless `keepsPath` is set.
    package init?(_ url: String, relativeTo base: String? = nil, keepsPath: Bool = false) {
        // libcurl would see only the text before a NUL.
        guard !url.utf8.contains(0), let handle = curl_url() else { return nil }
        defer { curl_url_cleanup(handle) }
        if let base, curl_url_set(handle, CURLUPART_URL, base, 0) != CURLUE_OK { return nil }
        // Servers put spaces and non-ASCII text into `Location`.
        var flags = CURLU_NON_SUPPORT_SCHEME | (base == nil ? 0 : CURLU_URLENCODE | CURLU_ALLOW_SPACE)
        if keepsPath { flags |= CURLU_PATH_AS_IS }
        guard curl_url_set(handle, CURLUPART_URL, url, UInt32(flags)) == CURLUE_OK else { return nil }
        func part(_ part: CURLUPart) -> String? {
            var text: UnsafeMutablePointer<CChar>?
            guard curl_url_get(handle, part, &text, 0) == CURLUE_OK, let text else { return nil }
            defer { curl_free(text) }
            return String(cString: text)
        }
        guard let url = part(CURLUPART_URL), let scheme = part(CURLUPART_SCHEME), let host = part(CURLUPART_HOST)
        else { return nil }
        self.url = url
        self.scheme = scheme.lowercased()
        self.host = host.lowercased()
        port = part(CURLUPART_PORT)
        hostName = host.filter { $0 != "[" && $0 != "]" }
        path = part(CURLUPART_PATH) ?? "/"
    }

    /// Parses an address that people may write without its scheme.
    package init?(_ text: String, defaultScheme: String) {
        self.init(text.utf8.firstRange(of: "://".utf8) == nil ? defaultScheme + "://" + text : text)
    }

    /// Returns the URL with more segments after its path.
    package func appending(path more: String) -> HTTPAddress? {
        let start: Substring = url.prefix { $0 != "?" && $0 != "#" }
        return HTTPAddress(start + (start.hasSuffix("/") ? "" : "/") + more + url[start.endIndex...])
    }

    package var isHTTP: Bool { scheme == "http" || scheme == "https" }

    /// `host[:port]`.
    package var authority: String { port.map { host + ":" + $0 } ?? host }

    /// `scheme://host[:port]`.
    package var origin: String { scheme + "://" + authority }

    /// The URL without credentials, fragment, default port and final dot of the host; nil unless it is HTTP or HTTPS.
    package var canonical: String? {
        guard let usual = ["http": "80", "https": "443"][scheme] else { return nil }
        let rest = url.utf8.dropFirst(scheme.count + 3).drop { !"/?#".utf8.contains($0) }
        let path = String(decoding: rest.prefix { $0 != UInt8(ascii: "#") }, as: UTF8.self)
        let name = host.hasSuffix(".") ? String(host.dropLast()) : host
        return scheme + "://" + name + (effectivePort == usual ? "" : ":" + effectivePort) + path
    }

    /// The port that is contacted.
    package var effectivePort: String { port ?? (scheme == "https" ? "443" : "80") }

    func hasOrigin(of other: HTTPAddress) -> Bool {
        scheme == other.scheme && host == other.host && effectivePort == other.effectivePort
    }
}

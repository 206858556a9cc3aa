internal import ClusterModel
internal import OCI

/// The requests that one step sent through the recording proxy.
struct ProxyLog: Sendable {
    /// The end of a request.
    struct Entry: Sendable {
        var method: String
        var url: String
        var status: Int
        var isPartial = false
        /// The absolute target of a redirect.
        var location: String?
        /// The digest of the body; nil unless all of it arrived.
        var digest: Digest?
        /// Why the proxy did not pass the request on, or got no response.
        var failure: String?
    }

    /// Bounds the log, and keeps the capture within one message between nodes.
    private static let bytesMax = 900 << 10
    /// An upper bound of what an entry adds to that message besides its texts.
    private static let entryBytes = 90
    private static let redirectsMax = 20

    private var entries: [Entry] = []
    private var bytes = 0
    private var omitted = 0

    mutating func add(_ entry: Entry) {
        bytes += Self.entryBytes + entry.method.utf8.count + entry.url.utf8.count
        bytes += (entry.location?.utf8.count ?? 0) + (entry.failure?.utf8.count ?? 0)
        if bytes <= Self.bytesMax { entries.append(entry) } else { omitted += 1 }
    }

    /// The end of the step's log, in BuildKit's format.
    var text: String {
        guard !entries.isEmpty else { return "" }
        let lines = entries.map { "- \($0.method) \($0.url) -> \($0.status)\($0.failure.map { " (\($0))" } ?? "")\n" }
        return "proxy network requests:\n" + lines.joined() + (omitted > 0 ? "- and \(omitted) more\n" : "")
    }

    var capture: ProxyCapture {
        var capture = ProxyCapture()
        var redirects: [String: String] = [:]
        for entry in entries {
            let known = capture.materials[entry.url]
            if let reason = Self.reason(against: entry, known: known) {
                capture.incomplete.append(.init(method: entry.method, uri: entry.url, reason: reason))
            } else if (200..<300).contains(entry.status) {
                capture.materials[entry.url] = entry.digest
            } else {
                redirects[entry.url] = entry.location
            }
        }
        let fetched = capture.materials
        for url in redirects.keys where fetched[url] == nil {
            let hops = sequence(first: url) { redirects[$0] }.prefix(Self.redirectsMax)
            capture.materials[url] = hops.compactMap { fetched[$0] }.first
        }
        if omitted > 0 { capture.incomplete.append(.init(reason: "too_many_requests")) }
        return capture
    }

    /// Returns why a request makes the materials incomplete; `known` is an earlier digest of its URL.
    private static func reason(against entry: Entry, known: Digest?) -> String? {
        // A denied request has fetched nothing.
        if entry.failure != nil { return entry.status == 403 ? nil : "upstream_error" }
        if entry.method != "GET" { return "method_not_materializable" }
        if entry.isPartial { return "partial_response" }
        if entry.status >= 400 { return "unsuccessful_response" }
        if entry.status >= 300 { return nil }
        if entry.digest == nil { return "body_read_failed" }
        return known == nil || known == entry.digest ? nil : "content_changed"
    }
}

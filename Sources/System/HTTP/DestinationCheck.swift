internal import CCurl
internal import Glibc
internal import IPAddresses

/// Applies the egress policy and the egress lists to one libcurl transfer.
///
/// It must outlive the transfer.
final class DestinationCheck {
    private let url: HTTPAddress
    private let policy: EgressPolicy?
    private let lists: EgressLists
    private let openSocket: HTTPEnvironment.SocketOpener?
    /// Why one of the host's addresses was blocked.
    private(set) var refusal: String?

    /// Checks the URL, which behind a proxy is the only check of the destination.
    init(_ url: HTTPAddress, limits: HTTPLimits, environment: HTTPEnvironment) throws(HTTPError) {
        var (policy, lists) = (limits.egress, limits.egressLists)
        let isDirect = environment.proxies.proxy(for: url) == nil
        if let refusal = policy?.refusal(of: url) { throw HTTPError(.request, refusal) }
        if let reason = lists.refusal(ofHost: url.host, isDirect ? .pending : .unknown) {
            throw HTTPError(.request, "the connection to \(url.host):\(url.effectivePort) is blocked: \(reason)")
        }
        if !isDirect {
            // The connection goes to the operator's proxy, which may run on this machine.
            policy?.allowsLoopback = true
            lists = EgressLists()
        }
        self.url = url
        self.policy = policy
        self.lists = lists
        openSocket = isDirect ? environment.openDirectSocket : nil
    }

    /// Checks each resolved address, just before libcurl connects to it.
    func install(on easy: UnsafeMutableRawPointer) {
        _ = peerbuild_curl_set_pointer(easy, CURLOPT_OPENSOCKETDATA, Unmanaged.passUnretained(self).toOpaque())
        _ = peerbuild_curl_set_open(easy) { context, _, address in
            guard let context, let address, let destination = peerbuild_curl_destination(address) else {
                return CURL_SOCKET_BAD
            }
            let check = Unmanaged<DestinationCheck>.fromOpaque(context).takeUnretainedValue()
            guard check.allows(destination) else { return CURL_SOCKET_BAD }
            return check.openSocket?(address.pointee.family) ?? peerbuild_curl_socket(address)
        }
    }

    private func allows(_ destination: UnsafeRawPointer) -> Bool {
        guard let (address, port) = IPAddress.parse(socketAddress: destination) else { return lists.isEmpty }
        let listed = lists.refusal(ofHost: url.host, .resolved(address)).map {
            "the connection to \(url.host):\(port) at \(address) is blocked: \($0)"
        }
        guard let reason = policy?.refusal(ofSocketAddress: destination) ?? listed else { return true }
        refusal = reason
        return false
    }
}

/// Opens TCP connections with the checks, the proxies and the connect timeout of HTTP requests.
package enum TCPDialer {
    /// Connects to a host as written in a URL, and returns a socket that the caller owns; blocks its thread.
    ///
    /// Ports 80 and 443 go through the environment's proxies.
    ///
    /// - Throws: `HTTPError`, of kind `request` if the destination is blocked.
    package static func connect(
        to host: String, port: UInt16, limits: HTTPLimits, environment: HTTPEnvironment
    ) throws(HTTPError) -> Int32 {
        let scheme = [80: "http", 443: "https"][port] ?? "tcp"
        guard let url = HTTPAddress("\(scheme)://\(host):\(port)") else {
            throw HTTPError(.request, "\(host) is not a host name")
        }
        let check = try DestinationCheck(url, limits: limits, environment: environment)
        let proxy = environment.proxies.proxy(for: url) ?? ""
        guard !proxy.hasPrefix("https://") else {
            throw HTTPError(.request, "egress lists cannot use the node's https:// proxy; use an http:// proxy")
        }
        guard let easy = curl_easy_init() else { throw HTTPError(.connect, "out of memory for libcurl") }
        defer { withExtendedLifetime(check) { curl_easy_cleanup(easy) } }
        check.install(on: easy)
        // With this scheme, libcurl starts no TLS of its own.
        _ = peerbuild_curl_set_text(easy, CURLOPT_URL, "http://\(url.host):\(port)")
        _ = peerbuild_curl_set_text(easy, CURLOPT_NOPROXY, "")
        _ = peerbuild_curl_set_text(easy, CURLOPT_PROXY, proxy)
        if proxy.hasPrefix("http://") { _ = peerbuild_curl_set_long(easy, CURLOPT_PROXYPORT, 80) }
        for option in [CURLOPT_CONNECT_ONLY, CURLOPT_HTTPPROXYTUNNEL, CURLOPT_NOSIGNAL, CURLOPT_TCP_KEEPALIVE] {
            _ = peerbuild_curl_set_long(easy, option, 1)
        }
        _ = peerbuild_curl_set_long(easy, CURLOPT_TIMEOUT_MS, Int(limits.connectTimeout / .milliseconds(1)))
        let code = curl_easy_perform(easy)
        let socket = code == CURLE_OK ? fcntl(peerbuild_curl_connected(easy), F_DUPFD_CLOEXEC, 0) : -1
        guard socket < 0 else { return socket }
        if let refusal = check.refusal { throw HTTPError(.request, refusal) }
        throw HTTPError(.connect, "cannot connect to \(host):\(port): " + String(cString: curl_easy_strerror(code)))
    }
}

internal import CCurl
internal import Foundation

/// The libcurl state of one transfer; used only on the `CurlThread`.
final class CurlTransfer {
    private static let bufferBytes = 512 << 10
    /// The maximum size of a response's headers and trailers, which not every version of libcurl limits.
    private static let headerBytesMax = 256 << 10
    /// With HTTP/2, many servers accept only this much of a body per round trip (RFC 9113 §6.9.2).
    private static let initialWindowBytes: Int64 = 65_535
    private static let httpScheme = "http,https"

    let transfer: HTTPTransfer
    let easy: UnsafeMutableRawPointer
    private let limits: HTTPLimits
    private let errorBuffer: UnsafeMutablePointer<CChar>
    private var list: UnsafeMutablePointer<curl_slist>?
    private var lines = HeaderParser()
    private var headerBytes = 0
    private var isSent = false
    private var hasResponse = false
    private var hasBody = false
    private var lastActivity = ContinuousClock.now
    private var isReportedWaiting = false
    private let check: DestinationCheck

    init(_ transfer: HTTPTransfer, limits: HTTPLimits, environment: HTTPEnvironment) throws(HTTPError) {
        guard let url = HTTPAddress(transfer.request.url) else { throw HTTPError(.request, "the URL is malformed") }
        for header in transfer.request.headers
        where (header.name + header.value).utf8.contains(where: "\r\n\0".utf8.contains) {
            throw HTTPError(.request, "the header \(header.name.debugDescription) contains a line break; remove it")
        }
        check = try DestinationCheck(url, limits: limits, environment: environment)
        guard let easy = curl_easy_init() else { throw HTTPError(.request, "out of memory for libcurl") }
        self.transfer = transfer
        self.easy = easy
        self.limits = limits
        errorBuffer = .allocate(capacity: Int(CURL_ERROR_SIZE))
        errorBuffer.initialize(repeating: 0, count: Int(CURL_ERROR_SIZE))
        setCallbacks()
        check.install(on: easy)
        setRequest(transfer.request)
        setConnection()
        setProxy(environment.proxies.proxy(for: url), environment)
        if transfer.request.url.lowercased().hasPrefix("https:") { setTrust(transfer.request.trust, environment) }
    }

    deinit {
        curl_easy_cleanup(easy)
        curl_slist_free_all(list)
        errorBuffer.deallocate()
    }

    func resume() {
        transfer.sendingResumed()
        recordActivity()
        curl_easy_pause(easy, CURLPAUSE_CONT)
    }

    private func recordActivity() {
        lastActivity = .now
        notice(false)
    }

    /// Notifies the request when it starts or stops waiting for the server.
    private func notice(_ isWaiting: Bool) {
        guard isWaiting != isReportedWaiting else { return }
        isReportedWaiting = isWaiting
        transfer.request.waiting?("waiting for " + (HTTPAddress(transfer.request.url)?.authority ?? ""), !isWaiting)
    }

    // MARK: Timeouts and errors

    /// Returns an error if the transfer has waited too long for the server.
    func timeoutError(at now: ContinuousClock.Instant) -> HTTPError? {
        guard !transfer.isBlockedLocally else {
            recordActivity()
            return nil
        }
        let wait = now - lastActivity
        if wait >= limits.noticeDelay { notice(true) }
        // libcurl enforces the connect timeout.
        guard isSent else { return nil }
        let usual = hasResponse ? limits.idleTimeout : limits.responseTimeout
        let limit = transfer.request.transfersBlob && !hasBody ? max(usual, limits.blobTimeout) : usual
        guard wait >= limit else { return nil }
        let when = hasResponse ? "in the middle of the response" : "after accepting the connection"
        return HTTPError(.timedOut, "the server sent nothing for \(limit.components.seconds) s \(when)")
    }

    func outcome(of code: CURLcode) -> Result<Void, any Error> {
        guard code != CURLE_OK else { return .success(()) }
        notice(false)
        guard headerBytes <= Self.headerBytesMax else {
            return .failure(HTTPError(.request, "the response's headers exceed \(Self.headerBytesMax) bytes"))
        }
        if code == CURLE_COULDNT_CONNECT, let refusal = check.refusal { return .failure(HTTPError(.request, refusal)) }
        if code == CURLE_COULDNT_CONNECT, peerbuild_curl_errno(easy) == ECONNREFUSED {
            return .failure(HTTPError(.connect, "connection refused"))
        }
        if code == CURLE_COULDNT_RESOLVE_HOST, !isSent {
            // Clients match Go's error message.
            let name = HTTPAddress(transfer.request.url)?.hostName ?? ""
            return .failure(HTTPError(.connect, "dial tcp: lookup \(name): no such host", retryReason: .unknownHost))
        }
        let detail = String(cString: errorBuffer)
        // libcurl quotes the proxy's URL with its password, and clients see this error.
        if detail.hasPrefix("Unsupported proxy") {
            return .failure(HTTPError(.connect, "the proxy's URL is not valid; check HTTP_PROXY and HTTPS_PROXY"))
        }
        let text = detail.isEmpty ? String(cString: curl_easy_strerror(code)) : detail
        let reason: RetryReason? = code == CURLE_OPERATION_TIMEDOUT ? .timeout : nil
        return .failure(HTTPError(kind(of: code, detail: detail), text, retryReason: reason))
    }

    private func kind(of code: CURLcode, detail: String) -> HTTPError.Kind {
        switch code {
        case CURLE_COULDNT_RESOLVE_HOST, CURLE_COULDNT_RESOLVE_PROXY, CURLE_COULDNT_CONNECT: .connect
        case CURLE_OPERATION_TIMEDOUT: isSent ? .timedOut : .connect
        // A load balancer without a backend closes the connection during the handshake. libcurl has no code for that,
        // nor for a client certificate that TLS 1.3 rejects after the handshake.
        case CURLE_SSL_CONNECT_ERROR where detail.contains("SSL_connect:") || detail.contains("reset by peer"): .connect
        case _ where detail.contains(" alert "): .tls
        case CURLE_SSL_CONNECT_ERROR, CURLE_PEER_FAILED_VERIFICATION, CURLE_SSL_CERTPROBLEM, CURLE_SSL_CIPHER,
            CURLE_SSL_CACERT_BADFILE, CURLE_SSL_ISSUER_ERROR, CURLE_SSL_ENGINE_INITFAILED:
            .tls
        case CURLE_URL_MALFORMAT, CURLE_UNSUPPORTED_PROTOCOL: .request
        default: isSent ? .broken : .connect
        }
    }

    // MARK: Settings

    private static func of(_ context: UnsafeMutableRawPointer?) -> CurlTransfer? {
        context.map { Unmanaged<CurlTransfer>.fromOpaque($0).takeUnretainedValue() }
    }

    private func set(_ option: CURLoption, _ value: Int) { _ = peerbuild_curl_set_long(easy, option, value) }
    private func set(_ option: CURLoption, _ value: String) { _ = peerbuild_curl_set_text(easy, option, value) }

    private func setCallbacks() {
        _ = peerbuild_curl_set_pointer(easy, CURLOPT_ERRORBUFFER, errorBuffer)
        for option in [CURLOPT_HEADERDATA, CURLOPT_WRITEDATA, CURLOPT_READDATA, CURLOPT_SEEKDATA, CURLOPT_PREREQDATA] {
            _ = peerbuild_curl_set_pointer(easy, option, Unmanaged.passUnretained(self).toOpaque())
        }
        _ = peerbuild_curl_set_transfer(easy, CURLOPT_HEADERFUNCTION) { bytes, size, count, context in
            guard let self = CurlTransfer.of(context) else { return 0 }
            self.headerBytes += size * count
            guard self.headerBytes <= CurlTransfer.headerBytesMax else { return 0 }
            self.receivedLine(UnsafeRawBufferPointer(start: bytes, count: size * count))
            return size * count
        }
        _ = peerbuild_curl_set_transfer(easy, CURLOPT_WRITEFUNCTION) { bytes, size, count, context in
            guard let self = CurlTransfer.of(context) else { return 0 }
            self.recordActivity()
            self.hasBody = true
            let piece = UnsafeRawBufferPointer(start: bytes, count: size * count)
            return self.transfer.received(piece) ? size * count : Int(CURL_WRITEFUNC_PAUSE)
        }
        _ = peerbuild_curl_set_transfer(easy, CURLOPT_READFUNCTION) { bytes, size, count, context in
            guard let self = CurlTransfer.of(context) else { return 0 }
            self.recordActivity()
            let buffer = UnsafeMutableRawBufferPointer(start: bytes, count: size * count)
            return self.transfer.take(into: buffer) ?? Int(CURL_READFUNC_PAUSE)
        }
        _ = peerbuild_curl_set_seek(easy) { context, offset, _ in
            CurlTransfer.of(context)?.transfer.rewind(to: Int64(offset))
            return CURL_SEEKFUNC_OK
        }
        _ = peerbuild_curl_set_start(easy) { context, _, _, _, _ in
            guard let self = CurlTransfer.of(context) else { return CURL_PREREQFUNC_ABORT }
            self.isSent = true
            self.recordActivity()
            return CURL_PREREQFUNC_OK
        }
    }

    private func setRequest(_ request: HTTPRequest) {
        set(CURLOPT_URL, request.url)
        // Like Go, leave `.` and `..` to the server, for which they may be part of a name or of a signature.
        set(CURLOPT_PATH_AS_IS, 1)
        set(CURLOPT_PROTOCOLS_STR, Self.httpScheme)
        // Web firewalls refuse requests without this header. The request's own has precedence.
        set(CURLOPT_USERAGENT, "peerbuild")
        let isLarge: Bool = request.body?.size ?? 0 > Self.initialWindowBytes
        set(CURLOPT_HTTP_VERSION, isLarge ? CURL_HTTP_VERSION_1_1 : CURL_HTTP_VERSION_2TLS)
        if request.acceptsGzip { set(CURLOPT_ACCEPT_ENCODING, "gzip") }
        // Do not wait for "100 Continue": an earlier request has already checked the server.
        var headers = request.headers.map { $0.value.isEmpty ? "\($0.name);" : "\($0.name): \($0.value)" } + ["Expect:"]
        switch (request.method, request.body) {
        case ("GET", nil): set(CURLOPT_HTTPGET, 1)
        case ("HEAD", nil): set(CURLOPT_NOBODY, 1)
        case (let method, let body):
            set(CURLOPT_UPLOAD, 1)
            set(CURLOPT_CUSTOMREQUEST, method)
            _ = peerbuild_curl_set_size(easy, CURLOPT_INFILESIZE_LARGE, curl_off_t(body?.size ?? 0))
        }
        if !request.headers.contains(where: { $0.name.lowercased() == "accept" }) { headers.append("Accept: */*") }
        for header in headers { list = curl_slist_append(list, header) }
        _ = peerbuild_curl_set_pointer(easy, CURLOPT_HTTPHEADER, list)
    }

    private func setConnection() {
        set(CURLOPT_NOSIGNAL, 1)
        set(CURLOPT_BUFFERSIZE, Self.bufferBytes)
        // Each refill resets the idle timeout, so the buffer must be small enough for slow links.
        set(CURLOPT_UPLOAD_BUFFERSIZE, 64 << 10)
        _ = peerbuild_curl_widen_uploads(easy)
        set(CURLOPT_SUPPRESS_CONNECT_HEADERS, 1)
        // Detects a dead host in about a minute, also while the long timeout of a blob applies.
        set(CURLOPT_TCP_KEEPALIVE, 1)
        set(CURLOPT_TCP_KEEPIDLE, 15)
        set(CURLOPT_TCP_KEEPINTVL, 5)
        // Otherwise the end of a transfer waits for its name lookup, and all transfers of the thread with it.
        set(CURLOPT_QUICK_EXIT, 1)
        set(CURLOPT_CONNECTTIMEOUT_MS, Int(limits.connectTimeout / .milliseconds(1)))
    }

    private func setProxy(_ proxy: String?, _ environment: HTTPEnvironment) {
        // Empty values keep libcurl from reading the environment itself.
        set(CURLOPT_NOPROXY, "")
        set(CURLOPT_PROXY, proxy ?? "")
        guard let proxy else { return }
        // libcurl's default is 1080; a port in the URL has precedence.
        if proxy.hasPrefix("http://") { set(CURLOPT_PROXYPORT, 80) }
        guard proxy.hasPrefix("https://") else { return }
        setCertificates(
            CURLOPT_PROXY_CAINFO_BLOB, environment.authorities.pem,
            replacing: [CURLOPT_PROXY_CAINFO, CURLOPT_PROXY_CAPATH])
    }

    private func setCertificates(_ option: CURLoption, _ pem: [UInt8], replacing paths: [CURLoption]) {
        for path in paths { _ = peerbuild_curl_set_text(easy, path, nil) }
        guard !pem.isEmpty else { return }
        pem.withUnsafeBytes { _ = peerbuild_curl_set_blob(easy, option, $0.baseAddress, $0.count) }
    }

    private func setTrust(_ trust: HTTPTrust, _ environment: HTTPEnvironment) {
        if trust.isInsecure {
            set(CURLOPT_SSL_VERIFYPEER, 0)
            set(CURLOPT_SSL_VERIFYHOST, 0)
        }
        let usesSystem: Bool = !trust.excludesSystemAuthorities
        let file: String? = trust.authorities.isEmpty && usesSystem ? environment.authorities.path : nil
        setCertificates(
            CURLOPT_CAINFO_BLOB, file == nil ? (usesSystem ? environment.authorities.pem : []) + trust.authorities : [],
            replacing: [CURLOPT_CAINFO, CURLOPT_CAPATH])
        if let file { set(CURLOPT_CAINFO, file) }
        if let certificate = trust.certificate { set(CURLOPT_SSLCERT, certificate) }
        if let key = trust.key { set(CURLOPT_SSLKEY, key) }
    }

    // MARK: Response headers

    private func receivedLine(_ line: UnsafeRawBufferPointer) {
        recordActivity()
        guard let head = lines.take(String(decoding: line, as: UTF8.self)) else { return }
        // libcurl would also decode `x-gzip`, which servers send for archives that must stay compressed.
        let encoding = head.headers.last { $0.name.lowercased() == "content-encoding" }?.value.lowercased()
        if encoding != "gzip" { set(CURLOPT_HTTP_CONTENT_DECODING, 0) }
        hasResponse = true
        transfer.received(head)
    }
}

/// Collects header lines, and skips interim responses such as `100 Continue`.
private struct HeaderParser {
    private var head = HTTPTransfer.Head(status: 0, reason: "")

    /// Returns the status and headers if `line` ends those of the final response.
    mutating func take(_ line: String) -> HTTPTransfer.Head? {
        let line = line.trimmingCharacters(in: .whitespacesAndNewlines)
        if line.hasPrefix("HTTP/") {
            let parts = line.split(separator: " ", maxSplits: 2)
            let status = parts.count > 1 ? Int(parts[1]) ?? 0 : 0
            head = HTTPTransfer.Head(status: status, reason: parts.count > 2 ? String(parts[2]) : "")
            return nil
        }
        guard line.isEmpty else {
            let parts = line.split(separator: ":", maxSplits: 1, omittingEmptySubsequences: false)
            if parts.count == 2 {
                head.headers.append((String(parts[0]), parts[1].trimmingCharacters(in: .whitespaces)))
            }
            return nil
        }
        return head.status >= 200 ? head : nil
    }
}

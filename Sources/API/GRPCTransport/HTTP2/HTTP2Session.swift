internal import CNGHTTP2

/// The side of an HTTP/2 connection.
package enum HTTP2Role: Sendable {
    case client
    case server
}

/// The result of asking a stream for bytes to send.
enum OutgoingPart {
    /// This many bytes, and more may follow.
    case some(Int)
    /// No bytes until `HTTP2Session.resume` is called.
    case later
    /// The final bytes, optionally followed by trailers.
    case last(Int, trailers: [HeaderField]?)
    /// The stream no longer exists.
    case none
}

/// One side of an HTTP/2 connection, wrapping libnghttp2.
///
/// It consumes and produces bytes, without a socket or a lock.
///
/// The library validates frames, tracks windows, and acknowledges PING and SETTINGS. It also limits queued
/// acknowledgements (1,000), entries per SETTINGS frame (32), and CONTINUATION frames per header list. This class adds
/// limits on the size of header lists and on floods of frames without content.
///
/// Not thread-safe. Events are delivered to the connection, in frame order, within `receive` and `output`.
final class HTTP2Session {
    private var session: OpaquePointer?
    private let role: HTTP2Role
    private let limits: HTTP2Limits
    fileprivate unowned let connection: HTTP2Connection
    private var floodGuard: FloodGuard
    private var now: ContinuousClock.Instant
    private var isFlooded = false

    /// The header list being received.
    ///
    /// HTTP/2 allows only one at a time.
    private var fields: [HeaderField] = []
    private var fieldBytes = 0

    init(_ role: HTTP2Role, limits: HTTP2Limits, connection: HTTP2Connection) {
        self.role = role
        self.limits = limits
        self.connection = connection
        now = .now
        floodGuard = FloodGuard(now: now)
        var callbacks: OpaquePointer?
        var option: OpaquePointer?
        nghttp2_session_callbacks_new(&callbacks)
        nghttp2_option_new(&option)
        defer {
            nghttp2_session_callbacks_del(callbacks)
            nghttp2_option_del(option)
        }
        SessionCallbacks.set(on: callbacks)
        // Windows open as the application reads.
        nghttp2_option_set_no_auto_window_update(option, 1)
        nghttp2_option_set_no_closed_streams(option, 1)
        nghttp2_option_set_max_continuations(option, HTTP2Limits.continuationsMax)
        nghttp2_option_set_max_send_header_block_length(option, limits.headerBytesMax)
        // `FloodGuard` limits resets instead, because the library cannot tell a cancelled build from an attack.
        nghttp2_option_set_stream_reset_rate_limit(option, 1 << 40, 1 << 20)
        let context = Unmanaged.passUnretained(self).toOpaque()
        let status =
            role == .client
            ? nghttp2_session_client_new2(&session, callbacks, context, option)
            : nghttp2_session_server_new2(&session, callbacks, context, option)
        precondition(status == 0, "nghttp2_session_new: \(status)")  // Out of memory.
        submitSettings()
    }

    deinit { nghttp2_session_del(session) }

    private func submitSettings() {
        func entry(_ id: nghttp2_settings_id, _ value: Int) -> nghttp2_settings_entry {
            nghttp2_settings_entry(settings_id: Int32(id.rawValue), value: UInt32(value))
        }
        var settings = [
            entry(NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, limits.windowBytes),
            entry(NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS, role == .server ? limits.callsMax : 0),
            entry(NGHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE, limits.headerBytesMax),
        ]
        if role == .client { settings.append(entry(NGHTTP2_SETTINGS_ENABLE_PUSH, 0)) }
        nghttp2_submit_settings(session, UInt8(NGHTTP2_FLAG_NONE.rawValue), settings, settings.count)
        nghttp2_session_set_local_window_size(session, UInt8(NGHTTP2_FLAG_NONE.rawValue), 0, Int32(limits.windowBytes))
    }

    // MARK: Bytes

    /// Processes bytes from the peer.
    ///
    /// - Returns: The reason to close the connection once `output` is empty, or nil if it can continue.
    func receive(_ bytes: UnsafeRawBufferPointer) -> String? {
        now = .now
        let taken = nghttp2_session_mem_recv(
            session, bytes.baseAddress?.assumingMemoryBound(to: UInt8.self), bytes.count)
        if taken < 0 || isFlooded {
            let isFlood = isFlooded || taken == Int(NGHTTP2_ERR_FLOODED.rawValue)
            let code = isFlood ? NGHTTP2_ENHANCE_YOUR_CALM : NGHTTP2_PROTOCOL_ERROR
            nghttp2_session_terminate_session(session, code.rawValue)
            return isFlood ? "the peer floods the connection" : String(cString: nghttp2_strerror(Int32(taken)))
        }
        return isOver ? Self.over : nil
    }

    static let over = "the peer violated the protocol or disconnected"

    /// Whether there is nothing left to read or send, because the final GOAWAY has been sent.
    var isOver: Bool { nghttp2_session_want_read(session) == 0 && nghttp2_session_want_write(session) == 0 }

    /// Returns the pending output, up to slightly more than `HTTP2Limits.writeBytes`; empty if there is none.
    func output() -> [UInt8] {
        var output: [UInt8] = []
        while output.count < HTTP2Limits.writeBytes {
            var piece: UnsafePointer<UInt8>?
            let count = nghttp2_session_mem_send(session, &piece)
            guard count > 0, let piece else { break }
            output.append(contentsOf: UnsafeBufferPointer(start: piece, count: count))
        }
        return output
    }

    // MARK: Streams

    /// Opens a stream whose body comes from `fill`.
    ///
    /// - Returns: The stream id, or nil if the connection accepts no more streams.
    func open(_ fields: [HeaderField]) -> Int32? {
        var source = Self.source
        let id = Self.withFields(fields) { nghttp2_submit_request(session, nil, $0, $1, &source, nil) }
        return id > 0 ? id : nil
    }

    /// Responds to a request with headers, and optionally a body from `fill`.
    func respond(_ stream: Int32, _ fields: [HeaderField], hasBody: Bool) {
        var source = Self.source
        _ = Self.withFields(fields) { list, count in
            hasBody
                ? nghttp2_submit_response(session, stream, list, count, &source)
                : nghttp2_submit_response(session, stream, list, count, nil)
        }
    }

    /// Polls `fill` again after it returned `later`.
    func resume(_ stream: Int32) { nghttp2_session_resume_data(session, stream) }

    func reset(_ stream: Int32, code: nghttp2_error_code) {
        nghttp2_submit_rst_stream(session, UInt8(NGHTTP2_FLAG_NONE.rawValue), stream, code.rawValue)
    }

    /// Allows the peer to send `bytes` more on a stream.
    func openWindow(of stream: Int32, by bytes: Int) {
        if bytes > 0 { nghttp2_session_consume_stream(session, stream, bytes) }
    }

    /// Allows the peer to send `bytes` more on the connection.
    func openWindow(by bytes: Int) {
        if bytes > 0 { nghttp2_session_consume_connection(session, bytes) }
    }

    /// The payload of the PINGs of `ReceiveWindow`; that of a shutdown is zeros.
    private static let windowPing: [UInt8] = Array("window  ".utf8)

    func sendWindowPing() { nghttp2_submit_ping(session, UInt8(NGHTTP2_FLAG_NONE.rawValue), Self.windowPing) }

    /// Enlarges the windows of the connection and of all streams.
    func setWindows(to bytes: Int) {
        let flags: UInt8 = UInt8(NGHTTP2_FLAG_NONE.rawValue)
        var setting: nghttp2_settings_entry = nghttp2_settings_entry(
            settings_id: Int32(NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE.rawValue), value: UInt32(bytes))
        nghttp2_submit_settings(session, flags, &setting, 1)
        nghttp2_session_set_local_window_size(session, flags, 0, Int32(bytes))
    }

    // MARK: Shutdown

    /// Announces the shutdown, and sends a PING to learn when the peer has read it.
    func announceShutdown() {
        nghttp2_submit_shutdown_notice(session)
        nghttp2_submit_ping(session, UInt8(NGHTTP2_FLAG_NONE.rawValue), nil)
    }

    /// Refuses new streams; existing ones may finish.
    func refuseStreams() {
        nghttp2_submit_goaway(
            session, UInt8(NGHTTP2_FLAG_NONE.rawValue), nghttp2_session_get_last_proc_stream_id(session),
            NGHTTP2_NO_ERROR.rawValue, nil, 0)
    }

    private static var source: nghttp2_data_provider {
        nghttp2_data_provider(
            source: nghttp2_data_source(fd: 0),
            read_callback: { _, stream, buffer, length, flags, _, context in
                SessionCallbacks.session(context)?.fill(stream, buffer, length, flags)
                    ?? Int(NGHTTP2_ERR_CALLBACK_FAILURE.rawValue)
            })
    }

    private func fill(
        _ stream: Int32, _ buffer: UnsafeMutablePointer<UInt8>?, _ length: Int, _ flags: UnsafeMutablePointer<UInt32>?
    ) -> Int {
        switch connection.fill(UnsafeMutableRawBufferPointer(start: buffer, count: length), for: stream) {
        case .some(let count): return count
        case .later: return Int(NGHTTP2_ERR_DEFERRED.rawValue)
        case .none: return Int(NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE.rawValue)
        case .last(let count, let trailers):
            flags?.pointee |= NGHTTP2_DATA_FLAG_EOF.rawValue
            if let trailers {
                flags?.pointee |= NGHTTP2_DATA_FLAG_NO_END_STREAM.rawValue
                _ = Self.withFields(trailers) { nghttp2_submit_trailer(session, stream, $0, $1) }
            }
            return count
        }
    }

    /// Calls `body` with the fields in the library's format.
    ///
    /// The library copies what it keeps.
    private static func withFields<Result>(
        _ fields: [HeaderField], _ body: (UnsafePointer<nghttp2_nv>?, Int) -> Result
    ) -> Result {
        var bytes = fields.flatMap { Array($0.name.utf8) + Array($0.value.utf8) }
        return bytes.withUnsafeMutableBufferPointer { bytes in
            var start = bytes.baseAddress
            let list = fields.map { field in
                let (name, value) = (field.name.utf8.count, field.value.utf8.count)
                defer { start = start.map { $0 + name + value } }
                return nghttp2_nv(
                    name: start, value: start.map { $0 + name }, namelen: name, valuelen: value,
                    flags: UInt8(NGHTTP2_NV_FLAG_NONE.rawValue))
            }
            return list.withUnsafeBufferPointer { body($0.baseAddress, $0.count) }
        }
    }
}

/// The library's callbacks.
extension HTTP2Session {
    /// Returns false if the frame exceeds the flood budget.
    func frameBegins(_ head: nghttp2_frame_hd) -> Bool {
        let hasContent =
            head.type == NGHTTP2_HEADERS.rawValue || head.type == NGHTTP2_DATA.rawValue && head.length > 0
        if hasContent {
            floodGuard.usefulFrame()
        } else if !floodGuard.idleFrame(now: now) {
            isFlooded = true
        }
        return !isFlooded
    }

    func headersBegin() {
        fields = []
        fieldBytes = 0
    }

    /// Returns false when the list is too long.
    func header(_ name: UnsafeBufferPointer<UInt8>, _ value: UnsafeBufferPointer<UInt8>) -> Bool {
        fieldBytes += name.count + value.count + HeaderField.overheadBytes
        guard fieldBytes <= limits.headerBytesMax else { return false }
        fields.append(HeaderField(String(decoding: name, as: UTF8.self), String(decoding: value, as: UTF8.self)))
        return true
    }

    func frameReceived(_ frame: nghttp2_frame) {
        let head = frame.hd
        let isLast = UInt32(head.flags) & NGHTTP2_FLAG_END_STREAM.rawValue != 0
        switch UInt32(head.type) {
        case NGHTTP2_HEADERS.rawValue:
            connection.received(fields, on: head.stream_id)
            headersBegin()
            if isLast { connection.receivedEnd(of: head.stream_id) }
        case NGHTTP2_DATA.rawValue: if isLast { connection.receivedEnd(of: head.stream_id) }
        case NGHTTP2_PING.rawValue:
            guard UInt32(head.flags) & NGHTTP2_FLAG_ACK.rawValue != 0 else { break }
            if frame.ping.opaque_data.0 == Self.windowPing[0] {
                connection.windowPingAcknowledged()
            } else {
                connection.pingAcknowledged()
            }
        case NGHTTP2_GOAWAY.rawValue: connection.receivedGoAway()
        default: break
        }
    }

    func frameSent(_ head: nghttp2_frame_hd) {
        if head.type == NGHTTP2_DATA.rawValue || head.type == NGHTTP2_HEADERS.rawValue { floodGuard.usefulFrame() }
        // If the response ends before the request, tell the client to stop sending (RFC 9113, section 8.1).
        guard role == .server, UInt32(head.flags) & NGHTTP2_FLAG_END_STREAM.rawValue != 0,
            nghttp2_session_get_stream_remote_close(session, head.stream_id) == 0
        else { return }
        reset(head.stream_id, code: NGHTTP2_NO_ERROR)
    }

    /// Counts the end of a client's call.
    func callEnded(wasAnswered: Bool) {
        if wasAnswered {
            floodGuard.callAnswered()
        } else if !floodGuard.unansweredReset(now: now) {
            isFlooded = true
        }
    }
}

/// The C callbacks for libnghttp2, each of which forwards to its session.
enum SessionCallbacks {
    /// The session that the library was given as its context.
    static func session(_ context: UnsafeMutableRawPointer?) -> HTTP2Session? {
        context.map { Unmanaged<HTTP2Session>.fromOpaque($0).takeUnretainedValue() }
    }

    private static let fatal = NGHTTP2_ERR_CALLBACK_FAILURE.rawValue

    static func set(on callbacks: OpaquePointer?) {
        nghttp2_session_callbacks_set_on_begin_frame_callback(callbacks) { _, head, context in
            guard let head, let session = SessionCallbacks.session(context) else { return SessionCallbacks.fatal }
            return session.frameBegins(head.pointee) ? 0 : SessionCallbacks.fatal
        }
        nghttp2_session_callbacks_set_on_begin_headers_callback(callbacks) { _, _, context in
            SessionCallbacks.session(context)?.headersBegin()
            return 0
        }
        nghttp2_session_callbacks_set_on_header_callback(callbacks) {
            _, _, name, nameCount, value, valueCount, _, context in
            let isTaken = SessionCallbacks.session(context)?.header(
                UnsafeBufferPointer(start: name, count: nameCount), UnsafeBufferPointer(start: value, count: valueCount)
            )
            // A failure resets only this stream.
            return isTaken == true ? 0 : NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE.rawValue
        }
        nghttp2_session_callbacks_set_on_frame_recv_callback(callbacks) { _, frame, context in
            if let frame { SessionCallbacks.session(context)?.frameReceived(frame.pointee) }
            return 0
        }
        nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks) { _, _, stream, bytes, count, context in
            SessionCallbacks.session(context)?.connection.received(
                UnsafeRawBufferPointer(start: bytes, count: count), on: stream)
            return 0
        }
        nghttp2_session_callbacks_set_on_frame_send_callback(callbacks) { _, frame, context in
            if let frame { SessionCallbacks.session(context)?.frameSent(frame.pointee.hd) }
            return 0
        }
        nghttp2_session_callbacks_set_on_stream_close_callback(callbacks) { _, stream, code, context in
            SessionCallbacks.session(context)?.connection.closed(stream, code: code)
            return 0
        }
    }
}

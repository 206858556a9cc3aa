internal import CNGHTTP2

/// The C functions that libnghttp2 calls, each of which finds its session and passes on.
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
            // Resets this stream; the connection goes on.
            return isTaken == true ? 0 : NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE.rawValue
        }
        nghttp2_session_callbacks_set_on_frame_recv_callback(callbacks) { _, frame, context in
            if let frame { SessionCallbacks.session(context)?.frameReceived(frame.pointee) }
            return 0
        }
        nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks) { _, _, stream, bytes, count, context in
            SessionCallbacks.session(context)?.dataReceived(
                UnsafeRawBufferPointer(start: bytes, count: count), on: stream)
            return 0
        }
        nghttp2_session_callbacks_set_on_frame_send_callback(callbacks) { _, frame, context in
            if let frame { SessionCallbacks.session(context)?.frameSent(frame.pointee.hd) }
            return 0
        }
        nghttp2_session_callbacks_set_on_stream_close_callback(callbacks) { _, stream, code, context in
            SessionCallbacks.session(context)?.streamClosed(stream, code: code)
            return 0
        }
    }
}

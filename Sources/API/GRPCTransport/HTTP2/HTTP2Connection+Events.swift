internal import Admission
internal import CNGHTTP2
internal import GRPCCore

/// Inbound events.
///
/// The session delivers them under the lock, within `receive` and `nextOutput`.
extension HTTP2Connection {
    /// A complete header list arrived: the initial headers or the trailers.
    func received(_ fields: [HeaderField], on stream: Int32) {
        if let state = states[stream] { return receivedMore(fields, on: state) }
        guard role == .server else { return }
        switch RequestHead.read(fields) {
        case .refused(let response): session?.respond(stream, response, hasBody: false)
        case .call(let method, let metadata, let encoding):
            let state = CallState(messageBytesMax: limits.messageBytesMax, encoding: encoding)
            state.fixedBytes += fields.reduce(0) { $0 + $1.name.utf8.count + $1.value.utf8.count + 32 }
            do throws(RPCError) { try state.charge(to: limits.memory) } catch {
                let status = Status(code: .resourceExhausted, message: error.message)
                session?.respond(stream, ResponseHead.onlyTrailers(status, [:]), hasBody: false)
                return
            }
            state.id = stream
            state.received.append(.head(metadata))
            states[stream] = state
            let call = IncomingCall(method: method, state: state, connection: self)
            deferredActions.append { [arriving] in arriving.yield(call) }
        }
    }

    /// Handles a response's headers or trailers.
    ///
    /// A server ignores request trailers.
    private func receivedMore(_ fields: [HeaderField], on state: CallState) {
        guard role == .client, state.end == nil else { return }
        defer { wake(&state.readers) }
        if !state.hasHead {
            // An informational response.
            if fields[":status"]?.hasPrefix("1") == true { return }
            if let headError = ResponseHead.error(in: fields) {
                state.end = .failure(headError)
                return
            }
            state.hasHead = true
            guard fields["grpc-status"] != nil else {
                state.received.append(.head(fields.metadata))
                return
            }
        }
        state.received.append(.status(ResponseHead.status(in: fields), fields.metadata))
        state.end = .success(())
    }

    func received(_ bytes: UnsafeRawBufferPointer, on stream: Int32) {
        unacknowledgedBytes += bytes.count
        defer { openWindow() }
        if window.received(bytes.count) { session?.sendWindowPing() }
        guard let state = states[stream], state.end == nil else {
            // The data has no reader.
            session?.openWindow(of: stream, by: bytes.count)
            return
        }
        state.unacknowledgedBytes += bytes.count
        state.unreadBytes += bytes.count
        unreadBytes += bytes.count
        do throws(RPCError) {
            try state.charge(to: limits.memory)
            try state.reader.take(bytes) { state.received.append(.message($0, $1)) }
        } catch {
            refuse(state, error)
        }
        guard !state.readers.isEmpty else { return }
        if state.received.isEmpty {
            openWindow(of: state, by: state.unacknowledgedBytes)
        } else {
            wake(&state.readers)
        }
    }

    /// Aborts a call because of invalid input, and reports the reason to the peer.
    func refuse(_ state: CallState, _ error: RPCError) {
        if role == .server {
            sendStatus(Status(code: Status.Code(error.code), message: error.message), [:], on: state)
        } else {
            states[state.id] = nil
            session?.reset(state.id, code: NGHTTP2_CANCEL)
        }
        state.end = .failure(error)
        wake(&state.readers)
        if role == .client { ended(state, .failure(error)) }
    }

    /// The peer has finished sending on the stream.
    func receivedEnd(of stream: Int32) {
        guard let state = states[stream], state.end == nil else { return }
        state.end =
            if role == .client {
                .failure(RPCError(code: .unknown, message: "the server ended the call without a status"))
            } else if state.reader.isWithinMessage {
                .failure(RPCError(code: .internalError, message: "the request ended within a message"))
            } else {
                .success(())
            }
        wake(&state.readers)
    }

    /// The stream is closed; `code` is the HTTP/2 error code, or 0.
    func closed(_ stream: Int32, code: UInt32) {
        guard let state = states.removeValue(forKey: stream) else { return }
        let isComplete = state.hasSentAll && state.end != nil
        if role == .server { session?.callEnded(wasAnswered: state.hasHead) }
        let isInOrder = code == NGHTTP2_NO_ERROR.rawValue && (role == .server || state.end != nil)
        ended(state, isInOrder || isComplete ? .success(()) : .failure(Self.error(code)))
        if phase == .draining, states.isEmpty, role == .client { session?.refuseStreams() }
    }

    /// Follows gRPC's mapping of HTTP/2 error codes.
    private static func error(_ code: UInt32) -> RPCError {
        let name = String(cString: nghttp2_http2_strerror(code))
        let meaning: RPCError.Code =
            switch nghttp2_error_code(code) {
            case NGHTTP2_CANCEL: .cancelled
            case NGHTTP2_REFUSED_STREAM: .unavailable
            case NGHTTP2_ENHANCE_YOUR_CALM: .resourceExhausted
            case NGHTTP2_INADEQUATE_SECURITY: .permissionDenied
            default: .internalError
            }
        return RPCError(code: meaning, message: "the peer ended the call: \(name)")
    }

    /// Enlarges the windows if the link needs that, and if neither this client's memory nor the process's runs short.
    func windowPingAcknowledged() {
        guard let wanted = window.acknowledged() else { return }
        let bytes: Int = min(wanted, (limits.memory.most ?? .max) / HTTP2Limits.windowsPerShareMin)
        guard bytes > window.bytes, (try? windowGrowth.resize(to: bytes - limits.windowBytes)) != nil else { return }
        window.bytes = bytes
        session?.setWindows(to: bytes)
    }

    /// The peer acknowledged the PING from `announceShutdown`.
    func pingAcknowledged() {
        guard phase == .announced else { return }
        phase = .draining
        session?.refuseStreams()
    }

    /// The peer accepts no new streams.
    func receivedGoAway() {
        guard role == .client, closing == nil else { return }
        closing = RPCError(code: .unavailable, message: "the peer is shutting down")
    }

    /// Fills `destination` with the stream's queued bytes.
    func fill(_ destination: UnsafeMutableRawBufferPointer, for stream: Int32) -> OutgoingPart {
        guard let state = states[stream] else { return .none }
        let count = state.unsent.move(into: destination)
        try? state.charge(to: limits.memory)
        if state.unsent.count < limits.unsentBytesMax { wake(&state.writers) }
        if state.isFinished, state.unsent.count == 0 {
            state.hasSentAll = true
            return .last(count, trailers: state.trailers)
        }
        if count > 0 { return .some(count) }
        state.isDeferred = true
        return .later
    }
}

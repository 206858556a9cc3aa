internal import CNGHTTP2
internal import GRPCCore

/// Operations on calls.
///
/// Safe to use from any task.
extension HTTP2Connection {
    /// Starts a client call.
    func open(_ state: CallState, _ fields: [HeaderField]) throws(RPCError) {
        let failure = locked { () -> RPCError? in
            if let closing { return closing }
            guard !state.isClosed else { return RPCError(code: .cancelled, message: "the call was cancelled") }
            guard let session, let id = session.open(fields) else {
                return RPCError(code: .unavailable, message: "the connection accepts no more calls")
            }
            mayHaveOutput = true
            state.id = id
            states[id] = state
            return nil
        }
        if let failure { throw failure }
    }

    /// Starts a server's response.
    func respond(_ state: CallState, _ fields: [HeaderField]) {
        locked {
            guard !state.isClosed, !state.isFinished, !state.hasHead else { return }
            mayHaveOutput = true
            state.hasHead = true
            session?.respond(state.id, fields, hasBody: true)
        }
    }

    /// Sends messages once the send buffer has room.
    func send(_ messages: some Sequence<[UInt8]>, on state: CallState) async throws(RPCError) {
        let messages = Array(messages)
        while true {
            let outcome = locked { () -> Result<Bool, RPCError> in
                if state.isClosed || state.isFinished { return .failure(Self.writeError(state)) }
                guard state.unsent.count < limits.unsentBytesMax else { return .success(false) }
                do throws(RPCError) {
                    try state.charge(to: limits.memory, adding: messages.reduce(0) { $0 + $1.count })
                } catch { return .failure(error) }
                for message in messages { state.unsent.append(message: message) }
                feed(state)
                return .success(true)
            }
            if try outcome.get() { return }
            if Task.isCancelled { throw RPCError(code: .cancelled, message: "the call was cancelled") }
            await wait(on: state, \.writers) {
                !state.isClosed && !state.isFinished && state.unsent.count >= self.limits.unsentBytesMax
            }
        }
    }

    private static func writeError(_ state: CallState) -> RPCError {
        if case .failure(let error) = state.end { return error }
        return RPCError(code: .cancelled, message: "the peer has ended the call")
    }

    /// Ends a client's request.
    func finish(_ state: CallState) {
        locked {
            guard !state.isClosed, !state.isFinished else { return }
            state.isFinished = true
            feed(state)
        }
    }

    /// Ends a server's response with a status.
    func finish(_ state: CallState, _ status: Status, _ metadata: Metadata) {
        locked {
            guard !state.isClosed, !state.isFinished else { return }
            sendStatus(status, metadata, on: state)
        }
    }

    /// Queues the trailers of a response, or a trailers-only response; the caller holds the lock.
    func sendStatus(_ status: Status, _ metadata: Metadata, on state: CallState) {
        state.isFinished = true
        if state.hasHead {
            state.trailers = ResponseHead.trailers(status, metadata)
            feed(state)
        } else {
            state.hasHead = true
            mayHaveOutput = true
            session?.respond(state.id, ResponseHead.onlyTrailers(status, metadata), hasBody: false)
        }
    }

    func feed(_ state: CallState) {
        guard state.isDeferred else { return }
        state.isDeferred = false
        mayHaveOutput = true
        session?.resume(state.id)
    }

    /// Aborts a call, unless it has already ended.
    func abandon(_ state: CallState, _ error: RPCError) {
        locked {
            guard !state.isClosed else { return }
            if let session, states.removeValue(forKey: state.id) != nil {
                mayHaveOutput = true
                session.reset(state.id, code: role == .client ? NGHTTP2_CANCEL : NGHTTP2_INTERNAL_ERROR)
            }
            ended(state, .failure(error))
        }
    }

    /// Releases a client call, and cancels it unless it has ended in both directions.
    func leave(_ state: CallState) {
        let isEnding = locked { state.hasSentAll && state.end != nil }
        if !isEnding { abandon(state, RPCError(code: .cancelled, message: "the call was cancelled")) }
    }

    /// The next part of a call; nil at its end.
    func next(on state: CallState) async throws(RPCError) -> ReceivedPart? {
        while true {
            guard !Task.isCancelled else { throw RPCError(code: .cancelled, message: "the call was cancelled") }
            switch locked({ take(from: state) }) {
            case .part(.message(let message, .gzip)):
                return .message(try inflated(message, on: state), .identity)
            case .part(let part): return part
            case .end: return nil
            case .failed(let error): throw error
            case .nothingYet:
                // Bytes received since `take` may have exhausted the window; the next `take` reopens it.
                await wait(on: state, \.readers) {
                    state.received.isEmpty && state.end == nil && state.unacknowledgedBytes == 0
                }
            }
        }
    }

    /// Removes the leading uncompressed messages that have arrived, until `bytesMax` is reached.
    func waitingMessages(on state: CallState, bytesMax: Int) -> [[UInt8]] {
        locked {
            var (messages, bytes) = ([[UInt8]](), 0)
            while bytes < bytesMax, case .message(let message, .identity)? = state.received.first {
                state.received.removeFirst()
                messages.append(message)
                bytes += message.count + MessageReader.prefixBytes
            }
            wasRead(bytes, on: state)
            return messages
        }
    }

    /// Decompresses a message.
    ///
    /// This happens on reading, so that queued messages stay small.
    private func inflated(_ message: [UInt8], on state: CallState) throws(RPCError) -> [UInt8] {
        do throws(RPCError) {
            let plain = try GzipMessage.inflated(message, bytesMax: state.messageBytesMax)
            try locked {
                state.lastReadBytes = plain.count
                return Result { () throws(RPCError) in try state.charge(to: limits.memory) }
            }.get()
            return plain
        } catch {
            locked {
                guard !state.isClosed, !state.isFinished else { return }
                mayHaveOutput = true
                refuse(state, error)
            }
            throw error
        }
    }

    private func take(from state: CallState) -> CallState.Taken {
        let taken = state.take()
        switch taken {
        case .part(.message(let message, _)): wasRead(message.count + MessageReader.prefixBytes, on: state)
        // The waiting reader needs the rest of a message, which may be larger than the window.
        case .nothingYet: openWindow(of: state, by: state.unacknowledgedBytes)
        default: break
        }
        return taken
    }

    private func wasRead(_ bytes: Int, on state: CallState) {
        openWindow(of: state, by: min(bytes, state.unacknowledgedBytes))
        guard !state.isClosed else { return }  // Already subtracted.
        state.unreadBytes -= bytes
        unreadBytes -= bytes
        if bytes > 0 { state.lastReadBytes = bytes }
        try? state.charge(to: limits.memory)
        openWindow()
    }

    func openWindow(of state: CallState, by bytes: Int) {
        guard bytes > 0 else { return }
        state.unacknowledgedBytes -= bytes
        guard !state.isClosed else { return }
        mayHaveOutput = true
        session?.openWindow(of: state.id, by: bytes)
    }

    /// Reopens the connection's window unless all streams together hold too many unread bytes, so that one slow reader
    /// cannot stall the others.
    func openWindow() {
        guard unacknowledgedBytes > 0, unreadBytes <= limits.unreadBytesMax else { return }
        mayHaveOutput = true
        session?.openWindow(by: unacknowledgedBytes)
        unacknowledgedBytes = 0
    }

    /// Registers `action` to run if the client cancels or disconnects before the response is complete.
    func onCancel(of state: CallState, _ action: @escaping @Sendable () -> Void) {
        let isCancelled = locked {
            if !state.isCancelled { state.onCancel = action }
            return state.isCancelled
        }
        if isCancelled { action() }
    }
}

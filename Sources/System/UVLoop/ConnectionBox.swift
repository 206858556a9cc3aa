internal import CUV

/// The libuv state of a `TCPConnection`.
final class ConnectionBox: HandleBox, @unchecked Sendable {
    private var receive: (@Sendable (TCPConnection.ReadEvent) -> Void)?
    /// Provides the memory for each read; nil uses the loop's shared buffer.
    private var provideBuffer: (@Sendable () -> ReadBuffer)?

    static func make(loop: LoopThread) throws(UVError) -> ConnectionBox {
        let box = ConnectionBox(loop: loop, kind: UV_TCP)
        try box.open(as: uv_tcp_t.self, call: "uv_tcp_init") { uv_tcp_init($0, $1) }
        return box
    }

    static func accept(
        loop: LoopThread, from server: UnsafeMutablePointer<uv_stream_t>
    ) throws(UVError) -> ConnectionBox {
        let box = try make(loop: loop)
        guard let stream = box.stream else { throw .stopping("uv_accept") }
        do {
            try UVError.check(uv_accept(server, stream), "uv_accept")
        } catch {
            box.close()
            throw error
        }
        return box
    }

    var stream: UnsafeMutablePointer<uv_stream_t>? { pointer(as: uv_stream_t.self) }
    var handle: UnsafeMutablePointer<uv_handle_t>? { pointer(as: uv_handle_t.self) }

    func connect(to address: SocketAddress, completed: @escaping @Sendable (UVError?) -> Void) throws(UVError) {
        guard let socket = pointer(as: uv_tcp_t.self) else { throw .stopping("uv_tcp_connect") }
        let subject = address.description
        let status = try address.withKernelForm { target in
            LoopRequest.start(uv_connect_t.self) { request in
                uv_tcp_connect(request, socket, target) { LoopRequest.finish($0?.pointee.data, $1) }
            } completed: { _, status in
                completed(status < 0 ? UVError(call: "connect", code: status, subject: subject) : nil)
            }
        }
        try UVError.check(status, "uv_tcp_connect", subject)
    }

    func startReading(
        into provideBuffer: (@Sendable () -> ReadBuffer)?,
        _ receive: @escaping @Sendable (TCPConnection.ReadEvent) -> Void
    ) throws(UVError) {
        guard let stream else { throw .stopping("uv_read_start") }
        self.receive = receive
        self.provideBuffer = provideBuffer
        let status = uv_read_start(
            stream,
            { handle, _, buffer in
                guard let box = HandleBox.of(handle?.pointee.data, as: ConnectionBox.self), let buffer else { return }
                buffer.pointee = box.readTarget()
            },
            { stream, count, buffer in
                guard let box = HandleBox.of(stream?.pointee.data, as: ConnectionBox.self) else { return }
                box.readCompleted(count, buffer?.pointee.base)
            })
        try UVError.check(status, "uv_read_start")
    }

    private func readTarget() -> uv_buf_t {
        if let provideBuffer {
            let target = provideBuffer()
            return uv_buf_init(
                UnsafeMutableRawPointer(target.start).assumingMemoryBound(to: CChar.self), UInt32(target.count))
        }
        let shared = loop.readBuffer
        return uv_buf_init(shared.baseAddress?.assumingMemoryBound(to: CChar.self), UInt32(shared.count))
    }

    private func readCompleted(_ count: Int, _ base: UnsafeMutablePointer<CChar>?) {
        switch count {
        case 0: return  // EAGAIN
        case 1... where provideBuffer != nil: receive?(.filled(count))
        case 1...: receive?(.bytes([UInt8](UnsafeRawBufferPointer(start: base, count: count))))
        case Int(UV_EOF.rawValue):
            stopReading()
            receive?(.end)
        default:
            stopReading()
            receive?(.failed(UVError(call: "read", code: Int32(count))))
        }
    }

    func stopReading() {
        guard let stream else { return }
        uv_read_stop(stream)
    }

    func write(_ bytes: [UInt8], completed: @escaping @Sendable (UVError?) -> Void) throws(UVError) {
        guard let stream else { throw .stopping("uv_write") }
        let rest = bytes[bytes.withUnsafeBytes { Self.tryWrite($0, stream) }...]
        let block = ByteBlock(capacity: rest.count)
        _ = UnsafeMutableBufferPointer(start: block.start, count: rest.count).initialize(fromContentsOf: rest)
        try Self.queueWrite(block, 0..<rest.count, to: stream, completed: completed)
    }

    /// Writes the first `count` bytes of `block`; see `TCPConnection.write`.
    func write(
        _ block: ByteBlock, count: Int, completed: @escaping @Sendable (UVError?) -> Void
    ) throws(UVError) -> Bool {
        guard let stream else { throw .stopping("uv_write") }
        let sent = Self.tryWrite(block.bytes(0..<count), stream)
        guard sent < count else { return true }
        try Self.queueWrite(block, sent..<count, to: stream, completed: completed)
        return false
    }

    /// Queues a write and retains `block` until it has completed.
    private static func queueWrite(
        _ block: ByteBlock, _ range: Range<Int>, to stream: UnsafeMutablePointer<uv_stream_t>,
        completed: @escaping @Sendable (UVError?) -> Void
    ) throws(UVError) {
        var part = buffer(block.bytes(range))
        let status = LoopRequest.start(uv_write_t.self) { request in
            uv_write(request, stream, &part, 1) { LoopRequest.finish($0?.pointee.data, $1) }
        } completed: { _, status in
            withExtendedLifetime(block) { completed(status < 0 ? UVError(call: "write", code: status) : nil) }
        }
        try UVError.check(status, "uv_write")
    }

    /// Writes what the kernel accepts immediately; returns the byte count, which is 0 if earlier writes are queued.
    private static func tryWrite(_ bytes: UnsafeRawBufferPointer, _ stream: UnsafeMutablePointer<uv_stream_t>) -> Int {
        var part = buffer(bytes)
        return max(0, Int(uv_try_write(stream, &part, 1)))  // uv_write reports the error again.
    }

    private static func buffer(_ bytes: UnsafeRawBufferPointer) -> uv_buf_t {
        uv_buf_init(
            UnsafeMutablePointer(mutating: bytes.baseAddress?.assumingMemoryBound(to: CChar.self)),
            UInt32(bytes.count))
    }

    override func closed() {
        receive = nil
        provideBuffer = nil
    }
}

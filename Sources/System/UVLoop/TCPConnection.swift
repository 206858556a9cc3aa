internal import CLinux
internal import CUV
internal import Glibc

/// A TCP connection that closes when it is destroyed; all members must be used on the loop's thread.
package struct TCPConnection: ~Copyable {
    /// The result of a read.
    package enum ReadEvent: Sendable {
        case bytes([UInt8])
        /// The number of bytes that were read into the provided buffer.
        case filled(Int)
        case end
        case failed(UVError)
    }

    private let box: ConnectionBox

    /// Creates an unconnected socket.
    package init(loop: LoopThread) throws(UVError) {
        let box = ConnectionBox(loop: loop, kind: UV_TCP)
        try box.open(as: uv_tcp_t.self, call: "uv_tcp_init", uv_tcp_init)
        self.box = box
    }

    init(loop: LoopThread, acceptedFrom server: UnsafeMutablePointer<uv_stream_t>) throws(UVError) {
        let box = ConnectionBox(loop: loop, kind: UV_TCP)
        try box.open(as: uv_tcp_t.self, call: "uv_tcp_init", uv_tcp_init) { socket throws(UVError) in
            let stream = UnsafeMutableRawPointer(socket).assumingMemoryBound(to: uv_stream_t.self)
            try UVError.check(uv_accept(server, stream), "uv_accept")
        }
        self.box = box
    }

    deinit { box.release() }

    /// The socket's file descriptor; nil before it is opened and after it is closed.
    private var descriptor: Int32? {
        var number: Int32 = -1
        guard let handle = box.pointer(as: uv_handle_t.self), uv_fileno(handle, &number) == 0 else { return nil }
        return number
    }

    /// Connects; `completed` is called exactly once with nil or the error, even if the connection is closed first.
    package func connect(to address: SocketAddress, completed: @escaping @Sendable (UVError?) -> Void) throws(UVError) {
        guard let socket = box.pointer(as: uv_tcp_t.self) else { throw .stopping("uv_tcp_connect") }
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

    /// Passes read events to `receive` until `stopReading`, end of file or an error.
    ///
    /// With `provideBuffer`, it reads directly into those buffers, and `receive` gets `.filled` instead of `.bytes`.
    package func startReading(
        into provideBuffer: (@Sendable () -> ReadBuffer)? = nil, _ receive: @escaping @Sendable (ReadEvent) -> Void
    ) throws(UVError) {
        guard let stream = box.stream else { throw .stopping("uv_read_start") }
        box.receive = receive
        box.provideBuffer = provideBuffer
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

    /// Stops reading, which applies backpressure to the peer once the kernel's buffers are full.
    package func stopReading() { box.stopReading() }

    /// Writes all of `bytes` in order; `completed` gets nil once the kernel has accepted them, or the error.
    package func write(_ bytes: [UInt8], completed: @escaping @Sendable (UVError?) -> Void) throws(UVError) {
        guard let stream = box.stream else { throw .stopping("uv_write") }
        let rest = bytes[bytes.withUnsafeBytes { Self.tryWrite($0, stream) }...]
        let block = ByteBlock(capacity: rest.count)
        _ = UnsafeMutableBufferPointer(start: block.start, count: rest.count).initialize(fromContentsOf: rest)
        try Self.queueWrite(block, 0..<rest.count, to: stream, completed: completed)
    }

    /// Writes the first `count` bytes of `block` without copying; they must not change until the write completes.
    ///
    /// - Returns: True if the kernel accepted all bytes immediately, in which case `completed` is not called.
    package func write(
        _ block: ByteBlock, count: Int, completed: @escaping @Sendable (UVError?) -> Void
    ) throws(UVError) -> Bool {
        guard let stream = box.stream else { throw .stopping("uv_write") }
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
        var part = uv_buf_t(block.bytes(range))
        let status = LoopRequest.start(uv_write_t.self) { request in
            uv_write(request, stream, &part, 1) { LoopRequest.finish($0?.pointee.data, $1) }
        } completed: { _, status in
            withExtendedLifetime(block) { completed(status < 0 ? UVError(call: "write", code: status) : nil) }
        }
        try UVError.check(status, "uv_write")
    }

    /// Writes what the kernel accepts immediately; returns the byte count, which is 0 if earlier writes are queued.
    private static func tryWrite(_ bytes: UnsafeRawBufferPointer, _ stream: UnsafeMutablePointer<uv_stream_t>) -> Int {
        var part = uv_buf_t(bytes)
        return max(0, Int(uv_try_write(stream, &part, 1)))  // uv_write reports the error again.
    }

    /// The number of bytes in libuv's write queue.
    package var pendingWriteBytes: Int {
        box.stream.map { Int(uv_stream_get_write_queue_size($0)) } ?? 0
    }

    /// Returns the peer's address.
    package func remoteAddress() throws(UVError) -> SocketAddress {
        guard let socket = box.pointer(as: uv_tcp_t.self) else { throw .stopping("uv_tcp_getpeername") }
        return try localName("uv_tcp_getpeername") { uv_tcp_getpeername(socket, $0, $1) }
    }

    /// Disables Nagle's algorithm and limits the kernel's unsent data, so that later writes do not queue behind
    /// megabytes.
    package func preferLatency(unsentBytesMax bytes: Int32) {
        guard let socket = box.pointer(as: uv_tcp_t.self) else { return }
        uv_tcp_nodelay(socket, 1)
        guard let descriptor else { return }
        var limit = bytes
        setsockopt(descriptor, Int32(IPPROTO_TCP), TCP_NOTSENT_LOWAT, &limit, socklen_t(MemoryLayout<Int32>.size))
    }

    /// The kernel's latest estimate of the delivery rate to the peer; nil before the first measurement.
    ///
    /// It is a lower bound if the sender had too little to send.
    package var deliveryRate: (bytesPerSecond: Double, isLowerBound: Bool)? {
        guard let descriptor else { return nil }
        var isLowerBound: Int32 = 0
        let rate = linux_delivery_rate(descriptor, &isLowerBound)
        return rate > 0 ? (Double(rate), isLowerBound != 0) : nil
    }

    /// The number of times in a row that the kernel has resent the same segment without an acknowledgement.
    package var retransmissions: Int {
        guard let descriptor else { return 0 }
        return Int(max(0, linux_retransmissions(descriptor)))
    }

    /// Makes `close` send a TCP reset, because a normal close would wait behind undeliverable data.
    package func resetOnClose() {
        guard let descriptor else { return }
        var option = linger(l_onoff: 1, l_linger: 0)
        setsockopt(descriptor, SOL_SOCKET, SO_LINGER, &option, socklen_t(MemoryLayout<linger>.size))
    }

    /// Closes the connection if it is open; pending completions get `ECANCELED`.
    package func close() { box.close() }
}

private final class ConnectionBox: HandleBox, @unchecked Sendable {
    var receive: (@Sendable (TCPConnection.ReadEvent) -> Void)?
    /// Provides the memory for each read; nil uses the loop's shared buffer.
    var provideBuffer: (@Sendable () -> ReadBuffer)?

    var stream: UnsafeMutablePointer<uv_stream_t>? { pointer(as: uv_stream_t.self) }

    func readTarget() -> uv_buf_t {
        guard let target = provideBuffer?() else { return uv_buf_t(UnsafeRawBufferPointer(loop.readBuffer)) }
        return uv_buf_t(UnsafeRawBufferPointer(start: target.start, count: target.count))
    }

    func readCompleted(_ count: Int, _ base: UnsafeMutablePointer<CChar>?) {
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

    override func closed() {
        receive = nil
        provideBuffer = nil
    }
}

extension uv_buf_t {
    init(_ bytes: UnsafeRawBufferPointer) {
        let start = bytes.baseAddress?.assumingMemoryBound(to: CChar.self)
        self = uv_buf_init(UnsafeMutablePointer(mutating: start), UInt32(bytes.count))
    }
}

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
        box = try ConnectionBox.make(loop: loop)
    }

    init(loop: LoopThread, acceptedFrom server: UnsafeMutablePointer<uv_stream_t>) throws(UVError) {
        box = try ConnectionBox.accept(loop: loop, from: server)
    }

    deinit { box.release() }

    /// The socket's file descriptor; nil before it is opened and after it is closed.
    private var descriptor: Int32? {
        var number: Int32 = -1
        guard let handle = box.handle, uv_fileno(handle, &number) == 0 else { return nil }
        return number
    }

    /// Connects; `completed` is called exactly once with nil or the error, even if the connection is closed first.
    package func connect(to address: SocketAddress, completed: @escaping @Sendable (UVError?) -> Void) throws(UVError) {
        try box.connect(to: address, completed: completed)
    }

    /// Passes read events to `receive` until `stopReading`, end of file or an error.
    package func startReading(_ receive: @escaping @Sendable (ReadEvent) -> Void) throws(UVError) {
        try box.startReading(into: nil, receive)
    }

    /// Reads directly into buffers from `provideBuffer`; `receive` gets `.filled` instead of `.bytes`.
    package func startReading(
        into provideBuffer: @escaping @Sendable () -> ReadBuffer, _ receive: @escaping @Sendable (ReadEvent) -> Void
    ) throws(UVError) {
        try box.startReading(into: provideBuffer, receive)
    }

    /// Stops reading, which applies backpressure to the peer once the kernel's buffers are full.
    package func stopReading() { box.stopReading() }

    /// Writes all of `bytes` in order; `completed` gets nil once the kernel has accepted them, or the error.
    package func write(_ bytes: [UInt8], completed: @escaping @Sendable (UVError?) -> Void) throws(UVError) {
        try box.write(bytes, completed: completed)
    }

    /// Writes the first `count` bytes of `block` without copying; they must not change until the write completes.
    ///
    /// - Returns: True if the kernel accepted all bytes immediately, in which case `completed` is not called.
    package func write(
        _ block: ByteBlock, count: Int, completed: @escaping @Sendable (UVError?) -> Void
    ) throws(UVError) -> Bool {
        try box.write(block, count: count, completed: completed)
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

internal import CUV

/// A listening TCP socket that closes when it is destroyed.
package struct TCPListener: ~Copyable {
    /// The maximum number of connections that the kernel queues for `accept`.
    package static let backlog: Int32 = 128

    private let box: ListenerBox

    /// Binds and listens; must be called on the loop's thread, where `accept` receives each connection.
    package init(
        loop: LoopThread, address: SocketAddress, accept: @escaping @Sendable (consuming TCPConnection) -> Void
    ) throws(UVError) {
        let box = ListenerBox(loop: loop, kind: UV_TCP)
        box.accept = accept
        try box.open(as: uv_tcp_t.self, call: "uv_tcp_init", uv_tcp_init) { socket throws(UVError) in
            try ListenerBox.listen(socket, on: address)
        }
        self.box = box
    }

    deinit { box.release() }

    /// Returns the bound address, with the actual port.
    package func localAddress() throws(UVError) -> SocketAddress {
        guard let socket = box.pointer(as: uv_tcp_t.self) else { throw .stopping("uv_tcp_getsockname") }
        return try localName("uv_tcp_getsockname") { uv_tcp_getsockname(socket, $0, $1) }
    }
}

private final class ListenerBox: HandleBox, @unchecked Sendable {
    var accept: (@Sendable (consuming TCPConnection) -> Void)?

    static func listen(_ socket: UnsafeMutablePointer<uv_tcp_t>, on address: SocketAddress) throws(UVError) {
        try UVError.check(
            try address.withKernelForm { uv_tcp_bind(socket, $0, 0) }, "uv_tcp_bind", address.description)
        let stream = UnsafeMutableRawPointer(socket).assumingMemoryBound(to: uv_stream_t.self)
        let status = uv_listen(stream, TCPListener.backlog) { server, status in
            guard status == 0, let server, let box = HandleBox.of(server.pointee.data, as: ListenerBox.self) else {
                return
            }
            // libuv drops the connection itself when descriptors run out; a failure here only means that it is gone.
            guard let connection = try? TCPConnection(loop: box.loop, acceptedFrom: server) else { return }
            box.accept?(connection)
        }
        try UVError.check(status, "uv_listen", address.description)
    }

    override func closed() { accept = nil }
}

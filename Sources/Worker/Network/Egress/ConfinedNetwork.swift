internal import Files
internal import Glibc
internal import Isolation
internal import Processes
internal import Sockets
internal import Synchronization
internal import Tasks

/// A network namespace without a link, whose only way out is a listener of the node.
final class ConfinedNetwork: Sendable {
    /// The listener's address and port, which programs in the namespace are unlikely to need.
    static let (host, port) = ("127.77.0.1", "61128")
    /// Each connection has a thread; further ones wait in the backlog.
    private static let connectionsMax = 256
    private static let acceptRetryMilliseconds: Int32 = 10

    let namespace: NetworkNamespace
    /// Raised by `stop`.
    let stopped: CancellationSignal
    private let listener: FileDescriptor
    private let connections = Atomic(0)

    /// Creates the namespace with further `ip` commands and `nft` rules; `directory` holds temporary scripts.
    init(links: [String] = [], rules: [String] = [], directory: String) throws {
        guard let ip = NetworkTool("ip", options: ["-batch", "-"], directory: directory),
            let nft = NetworkTool("nft", options: ["-f", "-"], directory: directory)
        else { throw SystemError("find the programs of iproute2 and nftables", code: ENOSYS) }
        stopped = try CancellationSignal()
        let namespace = try NetworkNamespace.make()
        self.namespace = namespace
        listener = try namespace.run {
            try ip.run(["link set lo up"] + links)
            if !rules.isEmpty { try nft.run(rules) }
            return try NetworkSocket.open(Self.host, Self.port, SOCK_STREAM, .bind)
        }
        try SystemError.check(listen(listener.number, 1_024), "listen")
    }

    /// Calls `serve` on a new thread for each connection, until `stop`.
    func accept(_ serve: @escaping @Sendable (FileDescriptor) -> Void) {
        BlockingThread.detach { [self] in
            while stopped.waitForInput(on: listener) {
                guard connections.load(ordering: .relaxed) < Self.connectionsMax,
                    let number = try? acceptSocket(on: listener.number)
                else {
                    // The connection stays in the backlog until there is room for it.
                    var request = pollfd(fd: stopped.descriptor, events: Int16(POLLIN), revents: 0)
                    poll(&request, 1, Self.acceptRetryMilliseconds)
                    continue
                }
                connections.add(1, ordering: .relaxed)
                let socket = FileDescriptor(number)
                BlockingThread.detach { [self] in
                    withExtendedLifetime(socket) { serve(socket) }
                    connections.subtract(1, ordering: .relaxed)
                }
            }
        }
    }

    func stop() { stopped.raise() }
}

internal import Files
internal import Glibc
internal import Interfaces
internal import Sockets
internal import Synchronization
internal import Tasks

/// A Unix socket in a step whose connections are forwarded to an SSH agent of the client.
struct SSHSocket: Sendable {
    let agentID: String
    fileprivate let socket: UnixListener

    var path: String { socket.path }
    var listener: FileDescriptor { socket.listener }

    /// Listens at `name` in the step's bundle directory.
    init(
        directory: String, name: String, options: (uid: UInt32, gid: UInt32, mode: UInt32), agentID: String
    )
        throws(SystemError)
    {
        self.agentID = agentID
        socket = try UnixListener(directory: directory, name: name)
        guard chmod(path, mode_t(options.mode & 0o777)) == 0, lchown(path, options.uid, options.gid) == 0 else {
            throw SystemError("chown", path, code: errno)
        }
    }
}

/// Copies bytes between connections of a step and the client's SSH agent.
struct SSHForwarder: Sendable {
    /// The size of one read, as in BuildKit.
    private static let pieceBytes = 32 << 10

    /// The most open connections; further ones are closed, because each holds a thread and a descriptor of the node.
    private let connectionsMax: Int
    private let connections = AsyncStream<(agentID: String, socket: FileDescriptor)>.makeStream()

    init(connectionsMax: Int = 256) { self.connectionsMax = connectionsMax }

    /// Accepts a pending connection, and queues it for `serve`.
    func accept(from socket: SSHSocket) {
        guard let connection = socket.socket.acceptConnection() else { return }
        connections.continuation.yield((socket.agentID, connection))
    }

    func finish() { connections.continuation.finish() }

    /// Serves connections until `finish` is called.
    func serve(_ session: (any StepSession)?) async {
        guard let session else { return }
        let count = Atomic(0)
        await withDiscardingTaskGroup { group in
            for await connection in connections.stream where count.load(ordering: .relaxed) < connectionsMax {
                count.add(1, ordering: .relaxed)
                group.addTask { @Sendable in
                    defer { count.subtract(1, ordering: .relaxed) }
                    await Self.forward(connection.socket, to: connection.agentID, session: session)
                }
            }
            // The step has ended, so cancel the remaining connections.
            group.cancelAll()
        }
    }

    private static func forward(_ socket: FileDescriptor, to agentID: String, session: any StepSession) async {
        guard let agent = try? await session.connectSSHAgent(agentID) else { return }
        await withTaskCancellationHandler {
            await withDiscardingTaskGroup { group in
                group.addTask {
                    while let piece = try? await BlockingThread.run({ readPiece(socket) }), !piece.isEmpty {
                        guard (try? await agent.write(piece)) != nil else { break }
                    }
                    await agent.finishWriting()
                }
                group.addTask {
                    while let piece = try? await agent.read() {
                        let isSent = try? await BlockingThread.run { send(piece, to: socket) }
                        guard isSent == true else { break }
                    }
                    // The agent has disconnected; further writes by the step fail.
                    shutdown(socket.number, Int32(SHUT_RDWR))
                }
            }
        } onCancel: {
            shutdown(socket.number, Int32(SHUT_RDWR))
            agent.close()
        }
        agent.close()
    }

    /// Sends a chunk without raising SIGPIPE; returns false if the step has closed the connection.
    private static func send(_ piece: [UInt8], to socket: FileDescriptor) -> Bool {
        var rest = piece[...]
        while !rest.isEmpty {
            let count = rest.withUnsafeBytes {
                Glibc.send(socket.number, $0.baseAddress, $0.count, Int32(MSG_NOSIGNAL))
            }
            guard count >= 0 || errno == EINTR else { return false }
            rest = rest.dropFirst(max(0, count))
        }
        return true
    }

    private static func readPiece(_ socket: FileDescriptor) -> [UInt8] {
        var piece = [UInt8](repeating: 0, count: pieceBytes)
        let count = read(socket.number, &piece, piece.count)
        return Array(piece.prefix(max(0, count)))
    }
}

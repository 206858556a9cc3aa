internal import Files
internal import Glibc
internal import Sockets
internal import Synchronization

/// A thread that notifies sockets when they become readable or writable.
///
/// It does no I/O itself.
///
/// Events are edge-triggered (`EPOLLET`) and remembered by the socket, so a task tries the operation first and waits
/// only after `EAGAIN`. The thread ends when the poller is released.
package final class SocketPoller: Sendable {
    /// The state shared between the thread and the poller.
    final class Table: Sendable {
        private struct Entry {
            weak var socket: Socket?
        }

        let epoll: Epoll
        private let sockets = Mutex<[UInt64: Entry]>([:])
        private let lastID = Atomic<UInt64>(0)

        init(_ epoll: Epoll) { self.epoll = epoll }

        func add(_ socket: Socket) throws(SocketError) -> UInt64 {
            let id = lastID.add(1, ordering: .relaxed).newValue
            sockets.withLock { $0[id] = Entry(socket: socket) }
            do { try epoll.add(socket.descriptor, id: id) } catch {
                sockets.withLock { _ = $0.removeValue(forKey: id) }
                throw SocketError(error.call, number: error.code)
            }
            return id
        }

        func remove(_ id: UInt64, _ descriptor: Int32) {
            guard sockets.withLock({ $0.removeValue(forKey: id) }) != nil else { return }
            epoll.remove(descriptor)
        }

        /// Dispatches events to their sockets until the poller is released.
        func run() {
            epoll.run { id, canRead, canWrite in
                sockets.withLock { $0[id]?.socket }?.changed(canRead: canRead, canWrite: canWrite)
            }
        }
    }

    let table: Table

    /// Starts the thread.
    package init() throws(SocketError) {
        do { table = Table(try Epoll()) } catch { throw SocketError(error.call, number: error.code) }
        var thread = pthread_t()
        let context = Unmanaged.passRetained(table)
        let status = pthread_create(
            &thread, nil,
            { context in
                // Leave signals to the main thread.
                var all = sigset_t()
                sigfillset(&all)
                pthread_sigmask(SIG_SETMASK, &all, nil)
                if let context { Unmanaged<Table>.fromOpaque(context).takeRetainedValue().run() }
                return nil
            }, context.toOpaque())
        guard status == 0 else {
            context.release()
            throw SocketError("pthread_create", number: status)
        }
        pthread_detach(thread)
    }

    /// The table closes the descriptors after the thread ends.
    ///
    /// Closing them here would lose the stop event.
    deinit { table.epoll.stop() }
}

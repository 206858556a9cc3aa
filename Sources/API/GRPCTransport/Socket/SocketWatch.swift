internal import CLinux
internal import Glibc
internal import Synchronization

/// One thread that tells many sockets when the kernel has bytes or room for them; it does no work itself.
///
/// The kernel reports changes (`EPOLLET`), and a socket remembers that there was one: so a task tries first and waits only
/// after `EAGAIN`. The thread ends when its owner lets go of the watch.
package final class SocketWatch: Sendable {
    /// What the thread shares with its owner.
    final class Table: Sendable {
        private struct Entry {
            weak var socket: Socket?
        }

        let epoll: Int32
        let stop: Int32
        private let sockets = Mutex<[UInt64: Entry]>([:])
        private let lastID = Atomic<UInt64>(0)

        /// Owns both descriptors.
        init(epoll: Int32, stop: Int32) {
            self.epoll = epoll
            self.stop = stop
        }

        deinit {
            close(stop)
            close(epoll)
        }

        func add(_ socket: Socket) throws(SocketError) -> UInt64 {
            let id = lastID.add(1, ordering: .relaxed).newValue
            sockets.withLock { $0[id] = Entry(socket: socket) }
            var event = epoll_event()
            event.events = EPOLLIN.rawValue | EPOLLOUT.rawValue | EPOLLRDHUP.rawValue | EPOLLET.rawValue
            event.data.u64 = id
            guard epoll_ctl(epoll, EPOLL_CTL_ADD, socket.descriptor, &event) == 0 else {
                let error = SocketError("epoll_ctl")
                sockets.withLock { _ = $0.removeValue(forKey: id) }
                throw error
            }
            return id
        }

        func remove(_ id: UInt64, _ descriptor: Int32) {
            guard sockets.withLock({ $0.removeValue(forKey: id) }) != nil else { return }
            epoll_ctl(epoll, EPOLL_CTL_DEL, descriptor, nil)
        }

        /// Waits and tells, until the event of id 0 comes.
        func run() {
            var events = [epoll_event](repeating: epoll_event(), count: 128)
            while true {
                let count = epoll_wait(epoll, &events, Int32(events.count), -1)
                guard count >= 0 else {
                    precondition(errno == EINTR, "epoll_wait: \(errno)")
                    continue
                }
                for event in events.prefix(Int(count)) {
                    guard event.data.u64 != 0 else { return }
                    let socket = sockets.withLock { $0[event.data.u64]?.socket }
                    let isBroken = event.events & (EPOLLERR.rawValue | EPOLLHUP.rawValue) != 0
                    socket?.changed(
                        canRead: isBroken || event.events & (EPOLLIN.rawValue | EPOLLRDHUP.rawValue) != 0,
                        canWrite: isBroken || event.events & EPOLLOUT.rawValue != 0)
                }
            }
        }
    }

    let table: Table

    /// Starts the thread.
    package init() throws(SocketError) {
        let epoll = epoll_create1(Int32(EPOLL_CLOEXEC))
        guard epoll >= 0 else { throw SocketError("epoll_create1") }
        let stop = eventfd(0, Int32(EFD_CLOEXEC))
        table = Table(epoll: epoll, stop: stop)
        guard stop >= 0 else { throw SocketError("eventfd") }
        var event = epoll_event()
        event.events = EPOLLIN.rawValue
        event.data.u64 = 0
        guard epoll_ctl(epoll, EPOLL_CTL_ADD, stop, &event) == 0 else { throw SocketError("epoll_ctl") }
        var thread = pthread_t()
        let context = Unmanaged.passRetained(table)
        let status = pthread_create(
            &thread, nil,
            { context in
                // Signals are for the main thread.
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

    /// The table closes the descriptors after the thread has ended: closed now, the event would be lost.
    deinit { eventfd_write(table.stop, 1) }
}

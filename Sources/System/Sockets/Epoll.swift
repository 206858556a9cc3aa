internal import CLinux
package import Files
internal import Glibc

/// Reports when descriptors become readable or writable (edge-triggered epoll(7)).
package final class Epoll: Sendable {
    /// The ID of the event that ends `run`.
    private static let stopID: UInt64 = 0

    private let epoll: FileDescriptor
    private let stopEvent: FileDescriptor

    package init() throws(SystemError) {
        let epoll = epoll_create1(Int32(EPOLL_CLOEXEC))
        self.epoll = try .checked(epoll < 0 ? -errno : epoll, "epoll_create1", "")
        let stopEvent = eventfd(0, Int32(EFD_CLOEXEC))
        self.stopEvent = try .checked(stopEvent < 0 ? -errno : stopEvent, "eventfd", "")
        try add(stopEvent, id: Self.stopID, events: EPOLLIN.rawValue)
    }

    /// Starts to watch a descriptor; `id` identifies it in events and must not be 0.
    package func add(_ descriptor: Int32, id: UInt64) throws(SystemError) {
        try add(
            descriptor, id: id, events: EPOLLIN.rawValue | EPOLLOUT.rawValue | EPOLLRDHUP.rawValue | EPOLLET.rawValue)
    }

    private func add(_ descriptor: Int32, id: UInt64, events: UInt32) throws(SystemError) {
        var event = epoll_event()
        event.events = events
        event.data.u64 = id
        try SystemError.check(epoll_ctl(epoll.number, EPOLL_CTL_ADD, descriptor, &event), "epoll_ctl")
    }

    package func remove(_ descriptor: Int32) { epoll_ctl(epoll.number, EPOLL_CTL_DEL, descriptor, nil) }

    /// Blocks and reports events until `stop` is called; a failed descriptor counts as readable and writable.
    package func run(_ handle: (_ id: UInt64, _ canRead: Bool, _ canWrite: Bool) -> Void) {
        var events = [epoll_event](repeating: epoll_event(), count: 128)
        while true {
            let count = epoll_wait(epoll.number, &events, Int32(events.count), -1)
            guard count >= 0 else {
                precondition(errno == EINTR, "epoll_wait: \(errno)")
                continue
            }
            for event in events.prefix(Int(count)) {
                guard event.data.u64 != Self.stopID else { return }
                let isBroken = event.events & (EPOLLERR.rawValue | EPOLLHUP.rawValue) != 0
                handle(
                    event.data.u64, isBroken || event.events & (EPOLLIN.rawValue | EPOLLRDHUP.rawValue) != 0,
                    isBroken || event.events & EPOLLOUT.rawValue != 0)
            }
        }
    }

    /// Ends `run`; may be called from any thread.
    package func stop() { eventfd_write(stopEvent.number, 1) }
}

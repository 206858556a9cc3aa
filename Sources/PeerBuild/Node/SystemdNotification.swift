internal import Foundation
internal import Glibc
internal import Logging

/// A notification to the service manager; see sd_notify(3).
enum SystemdNotification {
    /// The node serves clients.
    case ready
    /// A drain with this timeout has started, after which the node stops.
    case stopping(after: Duration)

    /// The seconds that a node needs to stop after its drain, on a busy machine.
    private static let stopSeconds: Int64 = 30

    private var text: String {
        switch self {
        case .ready: "READY=1\n"
        case .stopping(let drain):
            "STOPPING=1\nSTATUS=draining\n"
                + "EXTEND_TIMEOUT_USEC=\((drain.components.seconds + Self.stopSeconds) * 1_000_000)\n"
        }
    }

    /// Sends the notification to `NOTIFY_SOCKET`, if that is set.
    ///
    /// A failure is logged.
    func send(logger: Logger) {
        guard let name = ProcessInfo.processInfo.environment["NOTIFY_SOCKET"], !name.isEmpty else { return }
        let failure = Self.send(text, to: name)
        guard failure != 0 else { return }
        logger.warning(
            "cannot notify the service manager at NOTIFY_SOCKET=\(name): \(String(cString: strerror(failure)))")
    }

    /// Returns 0 or an errno value.
    ///
    /// A name that starts with `@` is an abstract socket.
    private static func send(_ text: String, to name: String) -> Int32 {
        var address = sockaddr_un()
        address.sun_family = sa_family_t(AF_UNIX)
        let path = name.hasPrefix("@") ? [0] + Array(name.utf8.dropFirst()) : Array(name.utf8)
        guard path.count < MemoryLayout.size(ofValue: address.sun_path) else { return ENAMETOOLONG }
        withUnsafeMutableBytes(of: &address.sun_path) { $0.copyBytes(from: path) }
        let descriptor = socket(AF_UNIX, CInt(SOCK_DGRAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
        guard descriptor >= 0 else { return errno }
        defer { close(descriptor) }
        // The manager's queue may be full while the machine boots.
        var timeout = timeval(tv_sec: 5, tv_usec: 0)
        setsockopt(descriptor, SOL_SOCKET, SO_SNDTIMEO, &timeout, socklen_t(MemoryLayout<timeval>.size))
        let length = socklen_t(MemoryLayout<sa_family_t>.size + path.count)
        return withUnsafePointer(to: &address) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) {
                sendto(descriptor, text, text.utf8.count, CInt(MSG_NOSIGNAL), $0, length) < 0 ? errno : 0
            }
        }
    }
}

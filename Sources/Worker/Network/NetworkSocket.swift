internal import Files
internal import Glibc

/// Creates sockets in the calling thread's network namespace.
enum NetworkSocket {
    enum Attachment: String {
        case bind, connect
    }

    /// Opens a non-blocking socket that is bound or connected to a numeric address.
    static func open(
        _ address: String, _ port: String, _ type: __socket_type, _ attachment: Attachment
    ) throws -> FileDescriptor {
        var hints = addrinfo()
        hints.ai_flags = AI_NUMERICHOST | AI_NUMERICSERV
        hints.ai_socktype = Int32(type.rawValue)
        var found: UnsafeMutablePointer<addrinfo>?
        guard getaddrinfo(address, port, &hints, &found) == 0, let info = found?.pointee else {
            throw OperationError.invalid("\"\(address)\" is not an IP address")
        }
        defer { freeaddrinfo(found) }
        let flags = Int32(SOCK_CLOEXEC.rawValue | SOCK_NONBLOCK.rawValue)
        let number = socket(info.ai_family, Int32(type.rawValue) | flags, 0)
        guard number >= 0 else { throw SystemError("socket", code: errno) }
        let descriptor = FileDescriptor(number)
        let code =
            switch attachment {
            case .bind: bind(number, info.ai_addr, info.ai_addrlen)
            case .connect: connect(number, info.ai_addr, info.ai_addrlen)
            }
        guard code == 0 || errno == EINPROGRESS else {
            throw SystemError(attachment.rawValue, "\(address) port \(port)", code: errno)
        }
        return descriptor
    }
}

internal import Glibc

extension EvictionQueue.Entry {
    /// Describes an accepted socket; all clients of a Unix socket are one source.
    package init(number: UInt64, socket: Int32) {
        var storage = sockaddr_storage()
        var length = socklen_t(MemoryLayout<sockaddr_storage>.size)
        var host = [CChar](repeating: 0, count: 128)
        withUnsafeMutablePointer(to: &storage) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { address in
                guard getpeername(socket, address, &length) == 0, address.pointee.sa_family != AF_UNIX else { return }
                _ = getnameinfo(address, length, &host, socklen_t(host.count), nil, 0, NI_NUMERICHOST)
            }
        }
        let bytes = host.prefix { $0 != 0 }.map(UInt8.init(bitPattern:))
        self.init(number: number, source: String(decoding: bytes, as: UTF8.self))
    }
}

internal import Glibc

/// A system call on a socket that failed.
package struct SocketError: Error, Hashable, Sendable, CustomStringConvertible {
    package let call: String
    package let number: Int32

    init(_ call: String, number: Int32 = errno) {
        self.call = call
        self.number = number
    }

    package var isTimeout: Bool { number == ETIMEDOUT }
    /// The system's words, such as "Connection refused".
    package var reason: String { String(cString: strerror(number)) }
    package var description: String { "\(call): \(reason)" }
}

internal import Glibc

/// A failed system call; the message ends with strerror(3) in lower case, as BuildKit's clients expect.
package struct SystemError: Error, Hashable, Sendable, CustomStringConvertible {
    /// The operation, such as `open`.
    package var call: String
    /// The affected path; empty if there is none.
    package var path: String
    /// The `errno` value.
    package var code: Int32

    private static let textBytesMax = 256

    package init(_ call: String, _ path: String = "", code: Int32) {
        self.call = call
        self.path = path
        self.code = code
    }

    /// Throws `errno` if the result of a system call is negative.
    package static func check(
        _ result: Int32, _ call: String, _ path: @autoclosure () -> String = ""
    ) throws(SystemError) {
        guard result < 0 else { return }
        let code = errno
        throw SystemError(call, path(), code: code)
    }

    /// Whether the file system is full or the quota is exceeded.
    package var isDiskFull: Bool { code == ENOSPC || code == EDQUOT }

    /// An explanation if the call failed because the node is rootless; nil otherwise.
    package var rootlessLimitation: String? { UserNamespace.current?.limitation(to: call, code: code) }

    package var description: String {
        "\(path.isEmpty ? call : "\(call) \(path)"): \(rootlessLimitation ?? Self.text(of: code))"
    }

    private static func text(of code: Int32) -> String {
        var buffer = [CChar](repeating: 0, count: textBytesMax)
        guard strerror_r(code, &buffer, textBytesMax) == 0 else { return "error \(code)" }
        return String(nulTerminated: buffer).lowercased()
    }
}

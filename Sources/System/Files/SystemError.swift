internal import Glibc

/// A system call that failed; the text ends in the C library's words, in lower case as clients of BuildKit know them.
package struct SystemError: Error, Hashable, Sendable, CustomStringConvertible {
    /// The call in words, such as `open`.
    package var call: String
    /// What it was about; empty for a call that has no path.
    package var path: String
    /// Its `errno`.
    package var code: Int32

    private static let textBytesMax = 256

    /// Notes that `call` left `code` in `errno`.
    package init(_ call: String, _ path: String = "", code: Int32) {
        self.call = call
        self.path = path
        self.code = code
    }

    /// Whether the file system or the quota has no room left.
    package var isDiskFull: Bool { code == ENOSPC || code == EDQUOT }

    /// Why the call needs a node with root; nil if it failed for another reason.
    package var rootlessLimitation: String? { UserNamespace.current?.limitation(to: call, code: code) }

    package var description: String {
        "\(path.isEmpty ? call : "\(call) \(path)"): \(rootlessLimitation ?? Self.text(of: code))"
    }

    private static func text(of code: Int32) -> String {
        var buffer = [CChar](repeating: 0, count: textBytesMax)
        guard strerror_r(code, &buffer, textBytesMax) == 0 else { return "error \(code)" }
        return buffer.withUnsafeBufferPointer { text in
            text.baseAddress.map { String(cString: $0).lowercased() } ?? "error \(code)"
        }
    }
}

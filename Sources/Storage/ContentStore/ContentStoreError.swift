internal import Files
internal import Glibc
package import OCI
package import Tasks

/// An error of the content store.
package enum ContentStoreError: Error, Hashable, CustomStringConvertible {
    case notFound(Digest)
    /// The content does not match the expected digest.
    case digestMismatch(expected: Digest, actual: Digest)
    case tooLarge(Digest, size: Int64, maximum: Int64)
    case diskFull(path: String)
    case shareExceeded(DiskShareError)
    /// A system call failed, with its `errno`.
    case system(call: String, path: String, code: Int32)

    package var description: String {
        switch self {
        case .notFound(let digest): "blob \(digest) is not in the content store"
        case .digestMismatch(let expected, let actual):
            "the bytes received have digest \(actual), not \(expected): they were corrupted or tampered with in transit"
        case .tooLarge(let digest, let size, let maximum):
            "blob \(digest) has \(size) bytes, more than the \(maximum) that can be read into memory"
        case .diskFull(let path): "no space left on the file system of \(path); free disk space or move --root"
        case .shareExceeded(let share): share.description
        case .system(let call, let path, let code): "\(call) \(path): \(String(cString: strerror(code)))"
        }
    }

    /// Creates the error for the current `errno`.
    static func last(_ call: String, _ path: String) -> ContentStoreError {
        ContentStoreError(SystemError(call, path, code: errno))
    }

    /// Evaluates `call` and converts its error.
    static func converting<Value>(_ call: @autoclosure () throws(SystemError) -> Value) throws(Self) -> Value {
        do { return try call() } catch { throw ContentStoreError(error) }
    }

    /// Converts a system error, and recognises a full disk.
    init(_ error: SystemError) {
        self =
            error.isDiskFull
            ? .diskFull(path: error.path) : .system(call: error.call, path: error.path, code: error.code)
    }
}

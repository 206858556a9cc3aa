internal import Files
internal import Glibc
package import OCI

/// Why a blob could not be stored or read.
package enum ContentStoreError: Error, Hashable, CustomStringConvertible {
    case notFound(Digest)
    /// The bytes are not those that were announced.
    case digestMismatch(expected: Digest, actual: Digest)
    case tooLarge(Digest, size: Int64, maximum: Int64)
    case diskFull(path: String)
    /// A system call failed: which, on what, with which `errno`.
    case system(call: String, path: String, code: Int32)

    package var description: String {
        switch self {
        case .notFound(let digest): "blob \(digest) is not in the content store"
        case .digestMismatch(let expected, let actual):
            "the bytes received have digest \(actual), not \(expected): they were corrupted or tampered with in transit"
        case .tooLarge(let digest, let size, let maximum):
            "blob \(digest) has \(size) bytes, more than the \(maximum) that can be read into memory"
        case .diskFull(let path): "no space left on the file system of \(path); free disk space or move --root"
        case .system(let call, let path, let code): "\(call) \(path): \(String(cString: strerror(code)))"
        }
    }

    /// The error that `errno` tells of.
    static func last(_ call: String, _ path: String) -> ContentStoreError {
        ContentStoreError(SystemError(call, path, code: errno))
    }

    /// The error that a failed system call means to a store.
    init(_ error: SystemError) {
        self =
            error.isDiskFull
            ? .diskFull(path: error.path) : .system(call: error.call, path: error.path, code: error.code)
    }
}

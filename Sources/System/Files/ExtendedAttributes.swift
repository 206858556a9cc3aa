internal import CLinux
internal import Glibc

/// Reads and writes extended attributes (xattr(7)) without following a final symbolic link.
///
/// Paths and names are C strings, because they need not be UTF-8.
package enum ExtendedAttributes {
    /// Buffer sizes to try: the first fits nearly always, and the last is Linux's limit (XATTR_LIST_MAX,
    /// XATTR_SIZE_MAX).
    private static let capacities = [1_024, 65_536]

    /// Returns all attribute names in the file system's order, or none if it does not support attributes.
    package static func names(
        at path: UnsafePointer<CChar>, shown: @autoclosure () -> String
    ) throws(SystemError) -> [[CChar]] {
        let list = try read("llistxattr", shown, absent: EOPNOTSUPP) { llistxattr(path, $0.baseAddress, $0.count) }
        return (list ?? []).split(separator: 0).map { $0 + [0] }
    }

    /// Returns the value of an attribute, or nil if it does not exist.
    package static func value(
        of name: UnsafePointer<CChar>, at path: UnsafePointer<CChar>, shown: @autoclosure () -> String
    ) throws(SystemError) -> [UInt8]? {
        try read("lgetxattr", shown, absent: ENODATA) { lgetxattr(path, name, $0.baseAddress, $0.count) }?
            .map { UInt8(bitPattern: $0) }
    }

    /// Creates or replaces an attribute.
    package static func set(
        _ name: UnsafePointer<CChar>, to value: [UInt8], at path: UnsafePointer<CChar>, shown: @autoclosure () -> String
    ) throws(SystemError) {
        try SystemError.check(lsetxattr(path, name, value, value.count, 0), "lsetxattr", shown())
    }

    /// Creates or replaces an attribute of an open file.
    package static func set(
        _ name: UnsafePointer<CChar>, to value: [UInt8], on file: FileDescriptor, shown: @autoclosure () -> String
    ) throws(SystemError) {
        try SystemError.check(fsetxattr(file.number, name, value, value.count, 0), "fsetxattr", shown())
    }

    /// Creates or replaces an attribute, unless the file system does not support it.
    package static func setIfSupported(
        _ name: String, to value: [UInt8], at path: UnsafePointer<CChar>, shown: @autoclosure () -> String
    ) throws(SystemError) {
        do { try set(name, to: value, at: path, shown: shown()) } catch {
            guard error.code == EOPNOTSUPP else {
                throw SystemError("set attribute \(name) of", error.path, code: error.code)
            }
        }
    }

    /// Removes an attribute if it exists.
    package static func remove(
        _ name: UnsafePointer<CChar>, at path: UnsafePointer<CChar>, shown: @autoclosure () -> String
    ) throws(SystemError) {
        let code = lremovexattr(path, name) == 0 ? 0 : errno
        guard code == 0 || code == ENODATA else { throw SystemError("lremovexattr", shown(), code: code) }
    }

    /// Returns whether an open file has any attribute, or nil if they cannot be listed.
    package static func exist(on file: FileDescriptor) -> Bool? {
        let length = flistxattr(file.number, nil, 0)
        return length < 0 ? nil : length > 0
    }

    /// Returns nil if the call fails with `absent`.
    private static func read(
        _ call: String, _ shown: () -> String, absent: Int32, _ fill: (UnsafeMutableBufferPointer<CChar>) -> Int
    ) throws(SystemError) -> [CChar]? {
        var code: Int32 = 0
        for capacity in capacities {
            let bytes = [CChar](unsafeUninitializedCapacity: capacity) { buffer, count in
                let length = fill(UnsafeMutableBufferPointer(rebasing: buffer[..<capacity]))
                code = length < 0 ? errno : 0
                count = max(0, length)
            }
            if code == 0 { return bytes }
            if code == absent { return nil }
            if code != ERANGE { break }
        }
        throw SystemError(call, shown(), code: code)
    }
}

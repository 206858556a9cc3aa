internal import CLinux
internal import Glibc

/// Reads and writes extended attributes (xattr(7)) without following a final symbolic link.
///
/// Paths and names are C strings, because they need not be UTF-8.
package enum ExtendedAttributes {
    /// Buffer sizes to try: the first fits nearly always, and the last is Linux's limit (XATTR_LIST_MAX,
    /// XATTR_SIZE_MAX).
    private static let capacities = [1_024, 65_536]
    /// A disk with this much free space has room for any attribute.
    private static let freeBytesMin: UInt = 16 << 20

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
        guard lsetxattr(path, name, value, value.count, 0) < 0 else { return }
        let code = cause(errno) { status in
            // statvfs(3) would follow a link.
            let number = open(path, linux_o_path | O_NOFOLLOW | O_CLOEXEC)
            guard number >= 0 else { return -1 }
            defer { close(number) }
            return fstatvfs(number, &status)
        }
        throw SystemError("lsetxattr", shown(), code: code)
    }

    /// Creates or replaces an attribute of an open file.
    package static func set(
        _ name: UnsafePointer<CChar>, to value: [UInt8], on file: FileDescriptor, shown: @autoclosure () -> String
    ) throws(SystemError) {
        guard fsetxattr(file.number, name, value, value.count, 0) < 0 else { return }
        let code = cause(errno) { fstatvfs(file.number, &$0) }
        throw SystemError("fsetxattr", shown(), code: code)
    }

    /// Returns `E2BIG` for an `ENOSPC` on a disk with free space, which is how ext4 refuses large attributes.
    ///
    /// A build could otherwise make the node evict its cache.
    private static func cause(_ code: Int32, _ read: (inout statvfs) -> Int32) -> Int32 {
        var status = statvfs()
        guard code == ENOSPC, read(&status) == 0, status.f_bavail * status.f_frsize >= freeBytesMin else { return code }
        return E2BIG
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

internal import CLinux
package import Glibc

extension stat {
    /// The type bits of the mode, such as `S_IFDIR`.
    package var fileType: mode_t { st_mode & S_IFMT }
    package var isDirectory: Bool { fileType == S_IFDIR }
    package var isRegularFile: Bool { fileType == S_IFREG }

    /// A value that changes when the file is modified or replaced.
    package var version: [Int] {
        [Int(truncatingIfNeeded: st_dev), Int(truncatingIfNeeded: st_ino), st_size, st_ctim.tv_sec, st_ctim.tv_nsec]
    }

    /// Returns the status of the file at `path`, or nil if it cannot be read.
    package static func of(_ path: String, followingLinks: Bool = false) -> stat? {
        var status = stat()
        return fstatat(AT_FDCWD, path, &status, followingLinks ? 0 : AT_SYMLINK_NOFOLLOW) == 0 ? status : nil
    }
}

extension timespec {
    /// `UTIME_OMIT` of utimensat(2), a macro that Swift does not import: leaves the time unchanged.
    package static let omit = timespec(tv_sec: 0, tv_nsec: (1 << 30) - 2)
}

/// Operations on a whole file system.
package enum FileSystem {
    /// Returns the available and the total bytes of the file system that holds `path`, or nil if they cannot be read.
    package static func space(at path: String) -> (free: Int64, total: Int64)? {
        var status = statvfs()
        guard statvfs(path, &status) == 0 else { return nil }
        let unit = UInt64(status.f_frsize)
        return (Int64(clamping: UInt64(status.f_bavail) * unit), Int64(clamping: UInt64(status.f_blocks) * unit))
    }

    /// Returns the available and the total inodes of the file system; nil if it has no fixed number, like Btrfs.
    package static func inodes(at path: String) -> (free: Int64, total: Int64)? {
        var status = statvfs()
        guard statvfs(path, &status) == 0, status.f_files > 0, status.f_files < 1 << 48 else { return nil }
        return (Int64(clamping: status.f_favail), Int64(status.f_files))
    }

    /// Returns the available bytes of the file system that holds `path`, or nil if they cannot be read.
    package static func freeBytes(at path: String) -> UInt64? { space(at: path).map { UInt64($0.free) } }

    /// Writes back all dirty data of the file system that holds an open file (syncfs(2)).
    package static func sync(containing descriptor: Int32) throws(SystemError) {
        guard linux_syncfs(descriptor) == 0 else { throw SystemError("syncfs", code: errno) }
    }
}

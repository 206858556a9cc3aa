internal import Files
internal import Glibc

/// Finds the files that processes have locked or opened, by device and inode number.
enum FilesInUse {
    typealias Inodes = Set<SIMD2<UInt64>>

    /// The maximum size of `/proc/locks` that is read: about 250,000 locks.
    private static let lockListBytesMax = 16 << 20

    /// The files on which a process holds an exclusive lock (proc_locks(5)).
    static var locked: Inodes {
        guard
            let list = try? FileDescriptor.open("/proc/locks", O_RDONLY).readAll(
                bytesMax: lockListBytesMax, name: "locks")
        else { return [] }
        let inodes = String(decoding: list, as: UTF8.self).split(separator: "\n").compactMap { line -> SIMD2<UInt64>? in
            // 1: FLOCK  ADVISORY  WRITE 1234 fe:01:5678 0 EOF
            let fields = line.split(separator: " ").drop { $0 != "WRITE" }.dropFirst(2)
            guard let file = fields.first?.split(separator: ":"), file.count == 3,
                let major = UInt32(file[0], radix: 16), let minor = UInt32(file[1], radix: 16),
                let inode = UInt64(file[2])
            else { return nil }
            return [UInt64(DeviceNumber(major: major, minor: minor).encoded), inode]
        }
        return Set(inodes)
    }

    /// Whether a process other than this one has one of the files open; blocks the calling thread.
    static func isAnyOpen(_ inodes: Inodes) -> Bool {
        guard !inodes.isEmpty else { return false }
        return (DirectoryListing.names("/proc") ?? []).contains { process in
            guard let id = Int32(process), id != getpid() else { return false }
            return (DirectoryListing.names("/proc/\(id)/fd") ?? []).contains {
                stat.of("/proc/\(id)/fd/\($0)", followingLinks: true).map { inodes.contains(inode(of: $0)) } ?? false
            }
        }
    }

    /// Returns the regular files among `paths` of a directory.
    static func inodes(at paths: [[UInt8]], in directory: String) -> Inodes {
        guard let root = try? FileDescriptor.open(directory, O_RDONLY | O_DIRECTORY) else { return [] }
        return Set(paths.compactMap { root.status(beneath: $0.cString) }.filter(\.isRegularFile).map(inode))
    }

    /// Returns those of `paths` that do not exist in a directory.
    static func missing(among paths: Set<[UInt8]>, in directory: String) -> Set<[UInt8]> {
        guard let root = try? FileDescriptor.open(directory, O_RDONLY | O_DIRECTORY) else { return [] }
        return paths.filter { !$0.isEmpty && root.status(beneath: $0.cString) == nil }
    }

    /// Returns those of `paths` in a directory that last changed before a Unix time in nanoseconds.
    static func changed(before time: Int64, among paths: [[UInt8]], in directory: String) -> [[UInt8]] {
        guard let root = try? FileDescriptor.open(directory, O_RDONLY | O_DIRECTORY) else { return [] }
        return paths.filter { path in
            guard let changed = root.status(beneath: path.cString)?.st_ctim else { return false }
            return Int64(changed.tv_sec) * 1_000_000_000 + Int64(changed.tv_nsec) < time
        }
    }

    private static func inode(of status: stat) -> SIMD2<UInt64> { [UInt64(status.st_dev), UInt64(status.st_ino)] }
}

internal import Files
internal import Glibc

/// A device node of the host, for CDI devices and for steps with `security.insecure`.
struct HostDevice {
    var path: String
    /// `c` or `b`.
    var type: String
    var major: Int64
    var minor: Int64
    var mode: Int64 = 0o666
    var uid: Int64 = 0
    var gid: Int64 = 0
    /// The access that a step has to a CDI device.
    var access = "rwm"

    /// Entries of `/dev` that the runtime mounts or creates itself.
    private static let excluded: Set = ["console", "fd", "mqueue", "pts", "shm"]
    private static let depthMax = 8

    /// Returns all device nodes below `/dev`, sorted by name.
    static func all(below directory: String = "/dev", depth: Int = 0) -> [HostDevice] {
        (DirectoryListing.names(directory) ?? []).sorted().flatMap { name -> [HostDevice] in
            let path = "\(directory)/\(name)"
            guard depth > 0 || !excluded.contains(name), let status = stat.of(path) else { return [] }
            guard status.isDirectory else { return node(at: path, status).map { [$0] } ?? [] }
            return depth < depthMax ? all(below: path, depth: depth + 1) : []
        }
    }

    /// Describes the file at a path; nil if it is not a device node.
    static func node(at path: String, _ status: stat) -> HostDevice? {
        guard status.fileType == S_IFCHR || status.fileType == S_IFBLK else { return nil }
        let number = DeviceNumber(status.st_rdev)
        return HostDevice(
            path: path, type: status.fileType == S_IFCHR ? "c" : "b", major: Int64(number.major),
            minor: Int64(number.minor), mode: Int64(status.st_mode & 0o7777), uid: Int64(status.st_uid),
            gid: Int64(status.st_gid))
    }
}

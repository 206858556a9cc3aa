internal import Files
internal import Glibc

/// A device node of the host, for CDI devices and for steps with `security.insecure`.
struct HostDevice {
    var path: String
    /// `c` or `b`.
    var type: String
    var major: Int64
    var minor: Int64
    var mode: Int64
    var uid: Int64
    var gid: Int64

    /// Entries of `/dev` that the runtime mounts or creates itself.
    private static let excluded: Set = ["console", "fd", "mqueue", "pts", "shm"]
    private static let depthMax = 8

    /// Returns all device nodes below `/dev`, sorted by name.
    static func all(below directory: String = "/dev", depth: Int = 0) -> [HostDevice] {
        (DirectoryListing.names(directory) ?? []).sorted().flatMap { name -> [HostDevice] in
            let path = "\(directory)/\(name)"
            guard depth > 0 || !excluded.contains(name), let status = stat.of(path) else { return [] }
            switch status.fileType {
            case S_IFDIR: return depth < depthMax ? all(below: path, depth: depth + 1) : []
            case S_IFCHR: return [HostDevice(path, "c", status)]
            case S_IFBLK: return [HostDevice(path, "b", status)]
            default: return []
            }
        }
    }

    /// Describes a root-owned device node that need not exist on the host.
    init(path: String, type: String, major: Int64, minor: Int64, mode: Int64) {
        self.path = path
        self.type = type
        self.major = major
        self.minor = minor
        self.mode = mode
        (uid, gid) = (0, 0)
    }

    /// Reads the device node at a path; fails if there is none.
    init?(at path: String) {
        guard let status = stat.of(path, followingLinks: true) else { return nil }
        switch status.fileType {
        case S_IFCHR: self.init(path, "c", status)
        case S_IFBLK: self.init(path, "b", status)
        default: return nil
        }
    }

    private init(_ path: String, _ type: String, _ status: stat) {
        self.path = path
        self.type = type
        major = Int64(DeviceNumber(status.st_rdev).major)
        minor = Int64(DeviceNumber(status.st_rdev).minor)
        mode = Int64(status.st_mode & 0o7777)
        uid = Int64(status.st_uid)
        gid = Int64(status.st_gid)
    }
}

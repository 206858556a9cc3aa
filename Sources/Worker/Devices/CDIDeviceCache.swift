internal import Files
internal import Glibc
internal import Synchronization

/// Caches the host's CDI devices for clients that poll them; the specs are reread only when a file changes.
package final class CDIDeviceCache: Sendable {
    /// Identifies the version of a file that was read.
    private struct Stamp: Hashable {
        var path: String
        var inode: UInt64 = 0
        var bytes: Int64 = 0
        var changed: [Int] = []

        init(_ path: String) {
            self.path = path
            guard let status = stat.of(path, followingLinks: true) else { return }
            inode = UInt64(status.st_ino)
            bytes = Int64(status.st_size)
            changed = [status.st_ctim.tv_sec, status.st_ctim.tv_nsec]
        }
    }

    private struct Reading {
        var stamps: [Stamp]
        var devices: [CDIRegistry.Device]
    }

    private let settings: CDISettings
    private let last = Mutex<Reading?>(nil)

    package init(_ settings: CDISettings) { self.settings = settings }

    /// The current devices, sorted by name.
    package var devices: [CDIRegistry.Device] {
        // Taken before the files are read, so that a concurrent change is detected next time.
        let stamps = settings.paths.joined().map(Stamp.init)
        return last.withLock { last in
            if let last, last.stamps == stamps { return last.devices }
            let devices = settings.catalog().devices
            last = Reading(stamps: stamps, devices: devices)
            return devices
        }
    }
}

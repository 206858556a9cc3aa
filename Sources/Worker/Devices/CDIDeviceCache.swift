internal import Files
internal import Glibc
internal import Synchronization

/// Caches the host's CDI devices for clients that poll them; the specs are reread only when a file changes.
package final class CDIDeviceCache: Sendable {
    private struct Reading {
        /// The version of each spec file that was read, by path.
        var versions: [String: [Int]]
        var devices: [CDIRegistry.Device]
    }

    private let settings: CDISettings
    private let last = Mutex<Reading?>(nil)

    package init(_ settings: CDISettings) { self.settings = settings }

    /// The current devices, sorted by name.
    package var devices: [CDIRegistry.Device] {
        // Taken before the files are read, so that a concurrent change is detected next time.
        var versions: [String: [Int]] = [:]
        for path in settings.paths.joined() { versions[path] = stat.of(path, followingLinks: true)?.version ?? [] }
        return last.withLock { last in
            if let last, last.versions == versions { return last.devices }
            let devices = settings.catalog().devices
            last = Reading(versions: versions, devices: devices)
            return devices
        }
    }
}

internal import Files
internal import Glibc

/// The directories of Container Device Interface (CDI) specs, and the devices that every build may use.
package struct CDISettings: Sendable, Hashable {
    /// The maximum number of spec files, and the maximum size of each.
    private static let filesMax = 256
    private static let fileBytesMax = 1 << 20

    /// The spec directories in ascending precedence; empty disables devices.
    package var directories: [String]
    /// Names or kinds, such as `vendor.com/class=name`.
    package var allowed: Set<String>

    package static let standardDirectories = ["/etc/cdi", "/var/run/cdi", "/etc/buildkit/cdi"]

    package init(directories: [String] = Self.standardDirectories, allowed: Set<String> = []) {
        self.directories = directories
        self.allowed = allowed
    }

    /// The spec files of each directory.
    var paths: [[String]] {
        directories.map { directory in
            let names = (DirectoryListing.names(directory) ?? []).sorted()
            return names.filter { $0.hasSuffix(".json") || $0.hasSuffix(".yaml") }.map { "\(directory)/\($0)" }
        }
    }

    /// Reads the current specs, which drivers may write while the node runs.
    ///
    /// Invalid files are reported to `warn` and skipped.
    package func catalog(warn: (String) -> Void = { _ in }) -> CDIRegistry {
        var count = 0
        let files = paths.map { paths -> [CDISpec] in
            paths.compactMap { path in
                count += 1
                guard count <= Self.filesMax else { return nil }
                do {
                    return try CDISpec(parsing: try Self.read(path))
                } catch {
                    warn("ignoring the CDI spec \(path): \(error)")
                    return nil
                }
            }
        }
        if count > Self.filesMax { warn("only the first \(Self.filesMax) CDI specs are read") }
        return CDIRegistry(files, allowed: allowed)
    }

    private static func read(_ path: String) throws -> String {
        let file = try FileDescriptor.open(path, O_RDONLY | O_NONBLOCK)
        guard let bytes = try file.readAll(bytesMax: fileBytesMax, name: path) else {
            throw CDISpecError("the file is larger than \(fileBytesMax) bytes")
        }
        return String(decoding: bytes, as: UTF8.self)
    }
}

internal import Foundation
internal import Rootless

/// Finds and reads a node's configuration files.
enum ConfigurationFiles {
    static let system = "/etc/peerbuild/peerbuild.toml"
    /// Far more than any configuration has.
    private static let bytesMax = 4 << 20

    /// The files that a node reads when none is named; later ones override earlier ones.
    static func existing(environment: [String: String], asBuildkitd: Bool) -> [String] {
        let names = ["/peerbuild/peerbuild.toml"] + (asBuildkitd ? ["/buildkit/buildkitd.toml"] : [])
        var directories = ["/etc"]
        if UserDirectories.apply {
            // Under systemd, /etc has the settings of the machine's service. In a container they are for this node.
            if FileManager.default.fileExists(atPath: "/run/systemd/system") { directories = [] }
            let home = environment["XDG_CONFIG_HOME"].flatMap { $0.hasPrefix("/") ? $0 : nil }
            if let own = home ?? environment["HOME"].map({ $0 + "/.config" }) { directories.append(own) }
        }
        return names.flatMap { name in directories.map { $0 + name } }.filter(FileManager.default.fileExists(atPath:))
    }

    static func read(_ path: String) throws(NodeConfigurationError) -> NodeSettings {
        let descriptor = open(path, O_RDONLY | O_CLOEXEC)
        let reason = descriptor < 0 ? String(cString: strerror(errno)) : "it is no file of at most \(bytesMax) bytes"
        var data: Data?
        if descriptor >= 0 {
            let file = FileHandle(fileDescriptor: descriptor, closeOnDealloc: true)
            do { data = try file.read(upToCount: bytesMax + 1) ?? Data() } catch { data = nil }
        }
        guard let data, data.count <= bytesMax else {
            throw NodeConfigurationError(faults: ["--config: \"\(path)\" can't be read: \(reason)"])
        }
        return try ConfigurationFile.settings(in: String(decoding: data, as: UTF8.self), path: path)
    }
}

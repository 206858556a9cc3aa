internal import ClusterModel
internal import Foundation
package import Interfaces
package import Logging
internal import Wire

/// `peerbuild doctor` without a running node.
package enum MachineDiagnosis {
    /// Checks a machine on which no node runs, with a temporary node that does not join the cluster.
    ///
    /// That node keeps its state in a new directory on the file system of `settings.root`, and removes it.
    package static func run(_ settings: NodeConfiguration, logger: Logger) async -> [Finding] {
        let files = FileManager.default
        var parent = URL(fileURLWithPath: settings.root)
        while !files.fileExists(atPath: parent.path) { parent.deleteLastPathComponent() }
        var probe = settings
        probe.root = parent.appendingPathComponent("peerbuild-doctor-\(getpid())").path
        defer { try? files.removeItem(atPath: probe.root) }
        // After a key rotation, the current keys are in the keyring and not in the key file.
        try? files.createDirectory(
            atPath: probe.root, withIntermediateDirectories: false, attributes: [.posixPermissions: 0o700])
        try? files.copyItem(atPath: settings.root + "/keyring", toPath: probe.root + "/keyring")
        return await run(probe, root: settings.root, logger).map { $0.at(settings.name) }
    }

    private static func run(_ probe: NodeConfiguration, root: String, _ logger: Logger) async -> [Finding] {
        do {
            let node = try await Node(probe, logger: logger)
            let findings = await node.doctor.diagnoseNode()
            await node.stop(leaving: false)
            return findings
                + (probe.cluster.bind.port == 0 ? [] : [Finding(.ok, .ports, "\(probe.cluster.bind) is free")])
        } catch {
            let text = "\(error)".replacing(probe.root, with: root)
            switch error {
            case WireError.bind where probe.cluster.bind.port != 0:
                var other = probe
                other.root += "/retry"
                other.cluster.bind = PeerAddress(host: probe.cluster.bind.host, port: 0)
                return [Finding(.error, .ports, describing: text)] + (await run(other, root: root, logger))
            case NodeError.root: return [Finding(.error, .overlayfs, describing: text)]
            default: return [Finding(.error, .node, describing: text)]
            }
        }
    }
}

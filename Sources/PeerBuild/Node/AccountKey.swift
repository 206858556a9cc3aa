internal import Daemon
internal import Files
internal import Foundation
internal import Logging
internal import Rootless
internal import Sodium

/// The cluster key of the nodes that one account starts without a key file.
///
/// Loopback is open to every account and to steps on the host's network, so it is no proof of who connects.
enum AccountKey {
    /// Beside the default root directory, so that it does not depend on a node's settings.
    private static let path: String = (UserDirectories.current?.root ?? "/var/lib/peerbuild") + "-account.key"

    /// Returns the key, which the account's first node creates; nil for a node with a key file.
    ///
    /// It is also nil without a place for it, as in a read-only container, where the node can only run alone.
    static func load(for configuration: NodeConfiguration, logger: Logger) throws -> ClusterKey? {
        guard configuration.process.keys == nil, !configuration.cluster.isEnrolled else { return nil }
        try? FileManager.default.createDirectory(
            at: URL(fileURLWithPath: path).deletingLastPathComponent(), withIntermediateDirectories: true,
            attributes: [.posixPermissions: 0o700])
        var cause: String = "it belongs to another account"
        do {
            let key: ClusterKey = try ClusterKeyRing.loadOrCreate(file: path).primary
            // Root can read a file that another account has put there first.
            if stat.of(path)?.st_uid == geteuid() { return key }
        } catch SodiumError.file(_, _, _, let reason) { cause = reason }
        let problem: String = "this account's cluster key \(path) cannot be used (\(cause))"
        guard configuration.cluster.join.isEmpty else {
            throw CommandError("--join: \(problem); give the nodes a --cluster-key-file")
        }
        logger.info("\(problem), so no other node can join; a cluster needs --cluster-key-file")
        return nil
    }
}

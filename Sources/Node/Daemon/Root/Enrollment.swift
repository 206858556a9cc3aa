internal import Cluster
internal import ClusterKeys
internal import Foundation
internal import Logging
package import Login
package import Sodium

/// What `peerbuild join` and `peerbuild init --signer` put into a root directory, so that its node starts as a member.
///
/// The cluster keys go into the key ring and into no key file, which a rotation would make stale.
package struct Enrollment: Sendable {
    /// The files in the folder `cluster`; all have mode 0600.
    package enum File: String {
        /// It is written last, and so marks a complete enrollment.
        case authority = "ca.pem"
        case authorityKey = "ca-key.pem"
        case certificate = "cert.pem"
        case key = "key.pem"
        case bucketKey = "bucket-key"
        /// In the syntax of a configuration file.
        case settings = "settings.toml"
    }

    package let root: String

    package init(root: String) { self.root = root }

    package func path(_ file: File) -> String { "\(root)/cluster/\(file.rawValue)" }

    package func has(_ file: File) -> Bool { SecretFile.exists(path(file)) }

    package var exists: Bool { has(.authority) }

    /// Whether a node has had a cluster key here.
    package var hasKeyRing: Bool { SecretFile.exists(root + "/keyring") }

    /// The file with the cluster's settings, if the node has stored any.
    package var storedSettings: String? {
        let path: String = MapDirectory(root: root).path(of: SettingsService.mapName)
        return SecretFile.exists(path) ? path : nil
    }

    /// Returns the node's identity; it creates that and the root directory if necessary.
    package func identity() throws -> NodeIdentity {
        do {
            try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
        } catch {
            throw NodeError.root(root, "it cannot be created; run the command as root, or name another with --root")
        }
        return try NodeIdentity.loadOrCreate(file: root + "/identity")
    }

    /// Stores what the machine has got; `authority` and `key` are in PEM form, and `settings` is the text of that file.
    ///
    /// - Throws: `NodeError` if a node is running here, or if the directory has the keys of another cluster.
    package func store(_ response: JoinResponse, authority: String, key: String, settings: String) throws {
        let lock: RootLock = try RootLock(root: root)
        defer { withExtendedLifetime(lock) {} }
        let ring: ClusterKeyRing = try ClusterKeyRing(decoding: Array(response.cluster.keyRing))
        if let old = try KeyRingFile.read(root + "/keyring")?.ring {
            guard exists || old.mapKey == ring.mapKey || ring.knows(anyOf: old.keys) else {
                throw NodeError.root(root, "it has the keys and data of another cluster; empty it, and use a new token")
            }
        } else if !response.cluster.members.isEmpty {
            // The platform that the node has chosen alone could be older than the cluster's, and would win.
            unlink(MapDirectory(root: root).path(of: "default-platform"))
        }
        try FileManager.default.createDirectory(
            atPath: root + "/cluster", withIntermediateDirectories: true, attributes: [.posixPermissions: 0o700])
        try KeyRingFile.create(root + "/keyring", ring: ring)
        // The node rejoins through the members that it remembers, so it needs no seeds, which would be replaced one day.
        try SecretFile.write(Array(JSONEncoder().encode(response.cluster.members)), to: root + "/members.json")
        let files: [(File, String?)] = [
            (.key, key), (.certificate, response.certificate), (.authorityKey, response.authorityKey),
            (.bucketKey, response.cluster.bucketKey), (.settings, settings), (.authority, authority),
        ]
        for (file, text) in files {
            // A signer that joins again stays one: it may have the only key of the CA.
            if let text { try SecretFile.write(Array(text.utf8), to: path(file)) }
        }
    }
}

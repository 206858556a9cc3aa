internal import Authorization
internal import Foundation

/// The file in which versions before 0.2.0 kept the revoked identities, and which no node reads any more.
enum FormerRevocationList {
    /// Refuses a root directory that has the file, because the node would admit those identities.
    static func refuse(in root: String) throws(NodeError) {
        let path: String = root + "/revocations.json"
        guard FileManager.default.fileExists(atPath: path) else { return }
        let data: Data = FileManager.default.contents(atPath: path) ?? Data()
        let entries: [RevokedIdentity] =
            (try? JSONDecoder().decode([String: [RevokedIdentity]].self, from: data))?["entries"] ?? []
        let names: [String] = entries.filter(\.isRevoked).map { ClientIdentity.escaped($0.name) }
        throw .root(
            root,
            "\(path) has the revoked identities of a version before 0.2.0, which this version would admit; move the "
                + "file away, start the node without a TCP --addr and with --http off, run `peerbuild cert revoke NAME` "
                + "for each revoked name in it\(names.isEmpty ? "" : " (\(names.joined(separator: " ")))"), and restart "
                + "the node with its usual settings")
    }
}

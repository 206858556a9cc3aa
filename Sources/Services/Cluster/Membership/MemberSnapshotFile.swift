internal import Foundation
package import Gossip
package import Logging

/// Persists the members of the last run, for a rejoin when no seed answers.
///
/// Nothing else depends on the file.
package struct MemberSnapshotFile: Sendable {
    let path: String
    let logger: Logger

    package init(path: String, logger: Logger) {
        self.path = path
        self.logger = logger
    }

    /// Returns the persisted members; none if the file is missing or unreadable.
    package func load() -> [MemberSnapshot] {
        guard let data = FileManager.default.contents(atPath: path) else { return [] }
        do {
            return try JSONDecoder().decode([MemberSnapshot].self, from: data)
        } catch {
            logger.warning(
                "ignoring a corrupt membership snapshot", metadata: ["path": "\(path)", "error": "\(error)"])
            return []
        }
    }

    /// Replaces the file; a failure is logged.
    package func save(_ members: [MemberSnapshot]) {
        do {
            try JSONEncoder().encode(members).write(to: URL(fileURLWithPath: path), options: .atomic)
        } catch {
            logger.warning(
                "cannot write the membership snapshot", metadata: ["path": "\(path)", "error": "\(error)"])
        }
    }
}

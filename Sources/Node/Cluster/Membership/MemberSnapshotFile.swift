internal import Foundation
package import Gossip
package import Logging

/// The members of the last run, for a rejoin when no seed answers.
///
/// Losing it costs nothing but that.
package struct MemberSnapshotFile: Sendable {
    let path: String
    let logger: Logger

    package init(path: String, logger: Logger) {
        self.path = path
        self.logger = logger
    }

    /// The members that were written last; none when there is no file that can be read.
    package func load() -> [MemberSnapshot] {
        guard let data = FileManager.default.contents(atPath: path) else { return [] }
        do {
            return try JSONDecoder().decode([MemberSnapshot].self, from: data)
        } catch {
            logger.warning("ignoring a corrupt membership snapshot", metadata: ["path": "\(path)", "error": "\(error)"])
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

internal import Files
internal import Foundation

/// The contents that a node's configuration files had at its start.
struct ConfigurationSources: Sendable {
    private let paths: @Sendable () -> [String]
    private let initial: [String: Data]

    /// `paths` returns the files that a start would read now.
    ///
    /// Call it before they are parsed, so that no change is missed.
    init(paths: @escaping @Sendable () -> [String]) {
        self.paths = paths
        initial = Self.contents(of: paths())
    }

    /// The files that were changed, added or removed since.
    var changed: [String] {
        let current = Self.contents(of: paths())
        return Set(current.keys).union(initial.keys).filter { current[$0] != initial[$0] }.sorted()
    }

    /// Omits pipes, such as that of `--config <(…)`, which can be read only once.
    private static func contents(of paths: [String]) -> [String: Data] {
        var contents: [String: Data] = [:]
        for path in paths where stat.of(path, followingLinks: true)?.fileType == S_IFREG {
            contents[path] = FileManager.default.contents(atPath: path)
        }
        return contents
    }
}

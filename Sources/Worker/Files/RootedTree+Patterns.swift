internal import Files
internal import Glibc
internal import PathPatterns

extension RootedTree {
    /// Returns the paths that match a pattern with Go wildcards, in byte order; links are followed inside the tree.
    func expand(_ pattern: String) throws -> [String] {
        var found = [""]
        for component in pattern.split(separator: "/").map(String.init) where component != "." {
            guard GoPattern.hasWildcards(component) else {
                found = found.map { "\($0)/\(component)" }
                continue
            }
            let matcher = try GoPattern(component)
            var next: [String] = []
            for parent in found {
                guard let directory = try? open(parent.isEmpty ? "/" : parent, O_RDONLY | O_DIRECTORY) else { continue }
                let names = try DirectoryListing.names(in: directory, shown: parent)
                next += names.map { String(decoding: $0, as: UTF8.self) }.filter(matcher.matches).map {
                    "\(parent)/\($0)"
                }
            }
            found = next
        }
        guard GoPattern.hasWildcards(pattern) else { return [found[0].isEmpty ? "/" : found[0]] }
        return try found.filter { try resolve($0, followsLast: false).exists }
    }
}

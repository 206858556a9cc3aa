internal import Files
internal import Glibc
internal import PathPatterns

extension RootedTree {
    /// Returns the paths that match a pattern with Go wildcards, in byte order; links are followed inside the tree.
    func expand(_ pattern: String) throws -> [String] {
        var found = [""]
        for component in pattern.split(separator: "/").map(String.init) where component != "." {
            let matcher = GoPattern.hasWildcards(component) ? try GoPattern(component) : nil
            var (next, bytes) = ([String](), 0)
            func add(_ path: String) throws {
                bytes += 48 + path.utf8.count
                guard bytes <= GoPattern.matchBytesMax else { throw OperationError.invalid(GoPattern.tooManyMatches) }
                next.append(path)
            }
            for parent in found {
                guard let matcher else {
                    try add("\(parent)/\(component)")
                    continue
                }
                guard let directory = try? open(parent.isEmpty ? "/" : parent, O_RDONLY | O_DIRECTORY) else { continue }
                let names = try DirectoryListing.names(in: directory, shown: parent)
                for name in names.map({ String(decoding: $0, as: UTF8.self) }) where matcher.matches(name) {
                    try add("\(parent)/\(name)")
                }
            }
            found = next
        }
        guard GoPattern.hasWildcards(pattern) else { return [found[0].isEmpty ? "/" : found[0]] }
        return try found.filter { try resolve($0, followsLast: false).exists }
    }
}

internal import Glibc
internal import Transfer

/// The files that a client's directory contributes to a build, and what follows from them for the image.
struct ClientDirectory: Sendable {
    /// The entries that `.dockerignore` leaves, by absolute path.
    private let entries: [String: TreeListing.Entry]
    private let namesByInode: [Int: [String]]

    init(_ listing: TreeListing) {
        let rules = listing.ignoreFile.split(separator: "\n")
        var context = listing
        context.entries = [:]
        for path in listing.entries.keys {
            var lineage = [path]
            while let last = lineage.last, let slash = last.lastIndex(of: "/"), slash != last.startIndex {
                lineage.append(String(last[..<slash]))
            }
            // The last rule that matches the path or one of its parents decides.
            let rule = rules.last { rule in lineage.contains { Self.matches(rule.trimmingPrefix("!"), $0) } }
            guard rule?.hasPrefix("!") != false else { continue }
            for kept in lineage { context.entries[kept] = listing.entries[kept] }
        }
        (entries, namesByInode) = (context.entries, context.namesByInode)
    }

    /// Supports `**` only at the start, which is all that histories use.
    private static func matches(_ pattern: Substring, _ path: String) -> Bool {
        pattern.hasPrefix("**/")
            ? fnmatch("*" + pattern.dropFirst(2), path, 0) == 0 : fnmatch("/" + pattern, path, FNM_PATHNAME) == 0
    }

    /// The paths of each file that has several.
    var hardLinks: Set<[String]> { Set(namesByInode.values.filter { $0.count > 1 }) }

    /// The content and attributes of each regular file, by the metadata that buildkitd compares before it keeps a file.
    var versions: [String: String] {
        var versions: [String: String] = [:]
        for (path, entry) in entries {
            guard let time = entry.modified else { continue }
            let metadata = "\(path) \(entry.size) \(time.seconds) \(time.nanoseconds) \(entry.properties[.mode] ?? "")"
            versions[metadata] = [entry.properties[.content], entry.properties[.attributes]].compactMap(\.self).joined()
        }
        return versions
    }

    /// The mode of each directory, by path.
    var directoryModes: [String: String] {
        entries.compactMapValues { $0.properties[.type] == "directory" ? $0.properties[.mode] : nil }
    }

    /// Returns the entries that the image must have below the target of a mirror.
    func expectedEntries(of mirror: TreeHistory.Dockerfile.Mirror) -> [String: TreeListing.Entry] {
        let source = mirror.source == "." ? "" : "/" + mirror.source
        var expected: [String: TreeListing.Entry] = [:]
        for (path, var entry) in entries where path.hasPrefix(source + "/") {
            entry.properties[.owner] = "0:0"
            // buildkitd 0.32 writes only `security.capability` to layers, and removes that from the files of a context
            // when it sets their owner.
            entry.properties[.attributes] = ""
            if let names = entry.inode.flatMap({ namesByInode[$0] }) {
                let copied = names.filter { $0.hasPrefix(source + "/") }.map {
                    mirror.target + $0.dropFirst(source.count)
                }
                entry.properties[.names] = copied.joined(separator: " ")
                // A name outside the source counts only if another instruction makes the client send it.
                if copied.count == names.count { entry.properties[.linkCount] = "\(names.count)" }
            }
            expected[mirror.target + path.dropFirst(source.count)] = entry
        }
        return expected
    }
}

/// A commit, and where it can be read.
struct CommitLocation: Sendable, Hashable {
    var remote: GitRemote
    /// The commit, or a tag of it.
    var object: String
}

/// What a commit says of its submodules: where their repositories are, and which of their commits belong to it.
struct SubmoduleList: Sendable {
    /// Paths and addresses, as the commit's `.gitmodules` has them.
    private(set) var addresses: [(path: String, url: String)] = []

    /// Characters that are themselves in every encoding that has the brackets, and that no attribute replaces.
    private static let plain = Set("[]\"=/.:_-@ \t\r\n".utf8)

    /// Whether a `.gitmodules` says the same in the commit and in a work tree, whose attributes may ask for another
    /// encoding or for words in place of `$Id$`.
    static func isPlain(_ file: String) -> Bool {
        file.utf8.allSatisfy { byte in
            switch byte {
            case UInt8(ascii: "a")...UInt8(ascii: "z"), UInt8(ascii: "A")...UInt8(ascii: "Z"),
                UInt8(ascii: "0")...UInt8(ascii: "9"):
                true
            default: plain.contains(byte)
            }
        }
    }

    /// Reads what `git config -z --list` prints of the file: name, line break, value, zero byte.
    init(config: String) {
        var (paths, urls): ([Substring: String], [Substring: String]) = ([:], [:])
        for entry in config.split(separator: "\0") {
            let parts = entry.split(separator: "\n", maxSplits: 1, omittingEmptySubsequences: false)
            // A submodule's name may have dots of its own.
            guard parts.count == 2, parts[0].hasPrefix("submodule."), let dot = parts[0].lastIndex(of: ".") else {
                continue
            }
            switch parts[0][dot...] {
            case ".path": paths[parts[0][..<dot]] = String(parts[1])
            case ".url": urls[parts[0][..<dot]] = String(parts[1])
            default: continue
            }
        }
        addresses = paths.compactMap { name, path in urls[name].map { (path, $0) } }.sorted { $0 < $1 }
    }

    /// The submodules that the commit really has, of what `git ls-tree -r -z` prints of it.
    ///
    /// - Throws: `GitError` for an address that no repository may have, and for a submodule that the list does not name.
    func places(tree: String, remote: GitRemote) throws(GitError) -> [CommitLocation] {
        var commits: [Substring: Substring] = [:]
        for entry in tree.split(separator: "\0") {
            // `160000 commit HASH<tab>PATH`
            let parts = entry.split(separator: "\t", maxSplits: 1)
            let facts = parts[0].split(separator: " ")
            if parts.count == 2, facts.count == 3, facts[1] == "commit" { commits[parts[1]] = facts[2] }
        }
        if let path = Set(commits.keys.map(String.init)).subtracting(addresses.map(\.path)).min() {
            throw .stopped(
                action: "read the submodules of", remote: remote.shownURL, why: ".gitmodules has no URL for \(path)")
        }
        var places: [CommitLocation] = []
        for (path, url) in addresses {
            guard let commit = commits[path[...]], GitRequest.isCommit(String(commit)) else { continue }
            places.append(CommitLocation(remote: try remote.submodule(at: url), object: String(commit)))
        }
        return places
    }
}

extension GitRemote {
    /// The address that a submodule has, which may be relative to this one.
    func submodule(at text: String) throws(GitError) -> GitRemote {
        var rest = text[...]
        var (base, separator) = (shownURL[...], "/")
        if base.hasSuffix("/") { base = base.dropLast() }
        while true {
            if rest.hasPrefix("./") {
                rest = rest.dropFirst(2)
            } else if rest.hasPrefix("../") {
                rest = rest.dropFirst(3)
                // What follows `user@host:` is a path, too.
                guard let end = base.lastIndex(where: { $0 == "/" || $0 == ":" }) else {
                    throw .address(text, "it points outside of \(shownURL)")
                }
                separator = String(base[end])
                base = base[..<end]
            } else {
                break
            }
        }
        guard rest.count < text.count else {
            guard text.contains("://") || text.contains("@") else {
                throw .address(text, "a submodule needs the URL of a remote repository")
            }
            return try GitRemote(text)
        }
        let remote = try GitRemote(base + separator + rest)
        guard remote.scheme == scheme, remote.host == host else {
            throw .address(text, "it points outside of \(shownURL)")
        }
        return remote
    }
}

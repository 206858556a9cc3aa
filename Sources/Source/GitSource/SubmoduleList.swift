/// A commit and its repository.
struct CommitLocation: Sendable, Hashable {
    var remote: GitRemote
    /// The id of the commit or of a tag that points to it.
    var object: String
}

/// The parsed `.gitmodules` file of a commit.
struct SubmoduleList: Sendable {
    /// The path and URL of each submodule.
    private(set) var addresses: [(path: String, url: String)] = []

    /// Characters that no `working-tree-encoding` or `ident` attribute can change.
    private static let plain = Set("[]\"=/.:_-@ \t\r\n".utf8)

    /// Whether `.gitmodules` is the same in the commit and in a work tree, where attributes may re-encode it or expand
    /// `$Id$`.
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

    /// Returns the submodules' paths in the output of `git config -z --list`.
    ///
    /// Nil if a name, path or URL has a control character or is not UTF-8. Git copies these to other files and programs,
    /// which may read them differently.
    static func checkedPaths(config: [UInt8]) -> [String]? {
        var paths: [String] = []
        for entry in config.split(separator: 0) where entry.starts(with: "submodule.".utf8) {
            let key = entry.prefix { $0 != UInt8(ascii: "\n") }
            let value = entry.dropFirst(key.count + 1)
            let variable = String(decoding: key.split(separator: UInt8(ascii: ".")).last ?? [], as: UTF8.self)
            guard variable == "path" || variable == "url" else { continue }
            guard (key + value).allSatisfy({ $0 >= 0x20 && $0 != 0x7f }),
                let text = String(validating: value, as: UTF8.self)
            else { return nil }
            if variable == "path" { paths.append(text) }
        }
        return paths
    }

    /// Returns the URLs in a repository's `git config -z --list`, except those of submodules with `update = none`.
    static func urlsToClone(config: [UInt8]) -> [String] {
        let entries = Set(config.split(separator: 0))
        return entries.compactMap { entry in
            let key = entry.prefix { $0 != UInt8(ascii: "\n") }
            guard key.starts(with: "submodule.".utf8), key.suffix(4).elementsEqual(".url".utf8),
                !entries.contains(key.dropLast(4) + Array(".update\nnone".utf8))
            else { return nil }
            return String(decoding: entry.dropFirst(key.count + 1), as: UTF8.self)
        }
    }

    /// Parses the output of `git config -z --list`: name, newline, value, zero byte.
    init(config: String) {
        var (paths, urls): ([Substring: String], [Substring: String]) = ([:], [:])
        for entry in config.split(separator: "\0") {
            let parts = entry.split(separator: "\n", maxSplits: 1, omittingEmptySubsequences: false)
            // A submodule's name may contain dots.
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

    /// Returns the submodules that exist in the commit, given the output of `git ls-tree -r -z`.
    ///
    /// - Throws: `GitError` for a forbidden URL, or a submodule that `.gitmodules` does not list.
    func places(tree: String, remote: GitRemote) throws(GitError) -> [CommitLocation] {
        var commits: [Substring: Substring] = [:]
        var unlisted: [Substring] = []
        for entry in tree.split(separator: "\0") {
            // `160000 commit HASH<tab>PATH`
            let parts = entry.split(separator: "\t", maxSplits: 1)
            let facts = parts[0].split(separator: " ")
            guard parts.count == 2, facts.count == 3, facts[1] == "commit" else { continue }
            commits[parts[1]] = facts[2]
            // Different paths can be equal as Unicode texts.
            if !addresses.contains(where: { $0.path.utf8.elementsEqual(parts[1].utf8) }) { unlisted.append(parts[1]) }
        }
        if let path = unlisted.min() {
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
    /// Resolves a submodule's URL, which may be relative to this one.
    func submodule(at text: String) throws(GitError) -> GitRemote {
        var rest = text[...]
        var (base, separator) = (shownURL[...], "/")
        if base.hasSuffix("/") { base = base.dropLast() }
        while true {
            if rest.hasPrefix("./") {
                rest = rest.dropFirst(2)
            } else if rest.hasPrefix("../") {
                rest = rest.dropFirst(3)
                // The text after `user@host:` is a path too.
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

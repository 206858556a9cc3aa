internal import Foundation

/// What a git source asks for, as a definition gives it.
package struct GitRequest: Sendable, Hashable {
    /// What times files get.
    package enum FileTimes: String, Sendable, Hashable { case checkout, commit }

    package var remote: GitRemote
    /// Branch, tag or commit; empty is the default branch.
    package var ref: String
    /// Path of the directory that becomes the root; empty is the repository's own.
    package var directory: String
    /// The commit, or the beginning of its hash, that the ref has to mean.
    package var checksum: String
    package var keepsGitDirectory: Bool
    package var skipsSubmodules: Bool
    package var fileTimes: FileTimes
    /// Whether the checksum is fetched as it is, without a look at what the ref means.
    package var fetchesByCommit: Bool
    /// Names of the client's secrets for HTTP: a token, and a whole header.
    var tokenSecret: String?
    var headerSecret: String?
    /// Id of the client's SSH agent.
    var sshAgent: String?
    /// Lines of a `known_hosts` file; without them any host is trusted.
    var knownHosts: String?
    /// Who must have signed it.
    var signature: GitSignature?
    /// What is read in place of the remote; nil when the remote is.
    package var bundle: GitBundle?
    /// Whether the result is one file, a bundle of the ref with its history, and not the files of the commit.
    package var makesBundle: Bool

    /// Reads `git://HOST/PATH[#REF[:DIRECTORY]]` and its `git.*` attributes.
    ///
    /// - Throws: `GitError` for what is invalid, contradicts itself, or is not supported.
    package init(identifier: String, attributes: [String: String]) throws(GitError) {
        let place = identifier.hasPrefix("git://") ? identifier.dropFirst("git://".count) : identifier[...]
        let parts = place.split(separator: "#", maxSplits: 1, omittingEmptySubsequences: false)
        let fragment = parts.count == 2 ? parts[1] : ""
        let names = fragment.split(separator: ":", maxSplits: 1, omittingEmptySubsequences: false)
        remote = try GitRemote(attributes["git.fullurl"] ?? String(parts.first ?? ""))
        ref = names.first.map(String.init) ?? ""
        directory = names.count == 2 ? try Self.path(String(names[1])) : ""
        guard Self.isRef(ref) else { throw .ref(ref) }
        checksum = attributes["git.checksum"] ?? ""
        guard checksum.allSatisfy({ $0.isASCII && $0.isHexDigit }) else { throw .checksumForm(checksum) }
        checksum = checksum.lowercased()
        keepsGitDirectory = attributes["git.keepgitdir"] == "true"
        skipsSubmodules = attributes["git.skipsubmodules"] == "true"
        fetchesByCommit = attributes["git.fetchbycommit"] == "true"
        let times = attributes["git.mtime"] ?? ""
        guard let fileTimes = times.isEmpty ? .checkout : FileTimes(rawValue: times) else {
            throw .attribute("git.mtime", times, "use checkout or commit")
        }
        self.fileTimes = fileTimes
        tokenSecret = attributes["git.authtokensecret"].flatMap { $0.isEmpty ? nil : $0 }
        headerSecret = attributes["git.authheadersecret"].flatMap { $0.isEmpty ? nil : $0 }
        sshAgent = attributes["git.mountsshsock"].flatMap { $0.isEmpty ? nil : $0 }
        knownHosts = attributes["git.knownsshhosts"].flatMap { $0.isEmpty ? nil : $0 }
        signature = try GitSignature(attributes: attributes)
        bundle = try GitBundle(attributes: attributes)
        makesBundle = attributes["git.checkoutbundle"] == "true"
        try check()
    }

    /// - Throws: `GitError` for attributes that exclude each other; clients look for the words.
    private func check() throws(GitError) {
        if makesBundle, keepsGitDirectory || !directory.isEmpty {
            let other = keepsGitDirectory ? "git.keepgitdir" : "git.subdir"
            throw .attribute("git.checkoutbundle", "true", "git.checkoutbundle is incompatible with \(other)")
        }
        if namesCommit, !Self.isCommit(ref), !Self.isCommit(checksum) {
            let name = fetchesByCommit ? "git.fetchbycommit" : "git.bundle"
            throw .attribute(
                name, bundle?.identifier ?? "true",
                "fetch-by-commit requires a full commit hash as checksum or as ref")
        }
    }

    /// Whether the text is the whole name of an object: SHA-1 or SHA-256.
    package static func isCommit(_ text: String) -> Bool {
        let digits = text.utf8
        return (digits.count == 40 || digits.count == 64)
            && digits.allSatisfy { (48...57).contains($0) || (97...102).contains($0) }
    }

    /// Whether git could have a ref of that name; it may contain no pattern, no range and no option.
    private static func isRef(_ text: String) -> Bool {
        let forbidden = Set("~^:?*[\\".unicodeScalars)
        return text.utf8.count <= 1024 && !text.hasPrefix("-") && !text.contains("..") && !text.contains("@{")
            && text.unicodeScalars.allSatisfy { $0.value > 0x20 && $0.value != 0x7f && !forbidden.contains($0) }
    }

    /// The path without `.`, `..` and doubled slashes: it cannot lead out of the repository.
    private static func path(_ text: String) throws(GitError) -> String {
        guard !text.unicodeScalars.contains(where: { $0.value == 0 }) else {
            throw .attribute("subdir", text, "use the path of a directory")
        }
        return cleaned(text)
    }

    /// The same for a path on a host.
    static func cleaned(_ text: String) -> String {
        var parts: [Substring] = []
        for part in text.split(separator: "/") where part != "." {
            if part == ".." { _ = parts.popLast() } else { parts.append(part) }
        }
        return parts.joined(separator: "/")
    }

    /// Whether the object is asked for by its own name, whatever the ref means.
    private var namesCommit: Bool { Self.isCommit(ref) || fetchesByCommit || bundle != nil && ref.isEmpty }

    /// The object that is asked for by its own name; nil when the remote has to say what the ref means.
    var pinned: String? {
        guard namesCommit else { return nil }
        return Self.isCommit(ref) ? ref : checksum
    }

    /// The one way to write a source of this repository, ref and directory, as rules about sources name it:
    /// `git://HOST/PATH[#REF[:DIRECTORY]]`.
    ///
    /// It holds no login and no transport: `git.fullurl` has those. The host is in lower case, without the port that its
    /// scheme has anyway.
    package var identifier: String { identifier(at: remote.place) }

    /// The same with the host as the client has written it: BuildKit names the source so, and rules may, too.
    package var writtenIdentifier: String { identifier(at: remote.host) }

    private func identifier(at host: String) -> String {
        let ref = self.ref + (directory.isEmpty ? "" : ":" + directory)
        return "git://" + host + remote.path + (ref.isEmpty ? "" : "#" + ref)
    }
}

extension GitRemote {
    private static let ports = ["http": 80, "https": 443, "ssh": 22, "git": 9418]

    /// The host in lower case, with its port unless that is the scheme's own.
    fileprivate var place: String {
        let text = (host.removingPercentEncoding ?? host).lowercased()
        // Colons in brackets belong to an IPv6 address.
        let end = text.lastIndex(of: "]") ?? text.startIndex
        let colon = text[end...].lastIndex(of: ":") ?? text.endIndex
        var name = text[..<colon]
        if name.last == "." { name.removeLast() }
        let port = text[colon...].dropFirst()
        guard !port.isEmpty, Int(port) != Self.ports[scheme] else { return String(name) }
        return name + ":" + (Int(port).map(String.init) ?? String(port))
    }

    /// The path on the host, from `/`, without `.`, `..` and doubled slashes.
    fileprivate var path: String {
        let rest =
            if let mark = url.firstRange(of: "://") {
                url[mark.upperBound...].drop { !"/?#".contains($0) }.prefix { !"?#".contains($0) }
            } else {
                url.drop { $0 != ":" }.dropFirst()
            }
        let text = String(rest)
        return "/" + GitRequest.cleaned(text.removingPercentEncoding ?? text)
    }
}

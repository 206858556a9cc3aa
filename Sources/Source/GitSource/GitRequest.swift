internal import Foundation
internal import GoFormats

/// The parsed identifier and attributes of a git source.
package struct GitRequest: Sendable, Hashable {
    /// The source of file timestamps (`git.mtime`).
    package enum FileTimes: String, Sendable, Hashable { case checkout, commit }

    package var remote: GitRemote
    /// A branch, tag or commit; empty for the default branch.
    package var ref: String
    /// The subdirectory to check out; empty for the repository's root.
    package var directory: String
    /// The commit hash, or a prefix of it, to which the ref must resolve.
    package var checksum: String
    package var keepsGitDirectory: Bool
    package var skipsSubmodules: Bool
    package var fileTimes: FileTimes
    /// Whether the commit in `checksum` is fetched without resolving the ref.
    package var fetchesByCommit: Bool
    /// The names of the client's HTTP secrets: a token, and a complete header.
    var tokenSecret: String?
    var headerSecret: String?
    /// The id of the client's SSH agent.
    var sshAgent: String?
    /// The content of a `known_hosts` file; without it, any host key is trusted.
    var knownHosts: String?
    /// The required signature, if any.
    var signature: GitSignature?
    /// The bundle that replaces the remote, if any.
    package var bundle: GitBundle?
    /// Whether the result is a bundle of the ref with its history instead of a checkout.
    package var makesBundle: Bool
    /// Whether each git command is written to the step's log.
    var logsCommands: Bool

    /// Parses `git://HOST/PATH[#REF[:DIRECTORY]]` and its `git.*` attributes.
    ///
    /// - Throws: `GitError` for invalid, conflicting or unsupported values.
    package init(identifier: String, attributes: [String: String]) throws(GitError) {
        let place = identifier.hasPrefix("git://") ? identifier.dropFirst("git://".count) : identifier[...]
        let (url, fragment): (String, String?) = place.cut(at: "#")
        let (name, subdirectory): (String, String?) = (fragment ?? "").cut(at: ":")
        remote = try GitRemote(attributes["git.fullurl"] ?? url)
        ref = name
        if let subdirectory { directory = try Self.path(subdirectory) } else { directory = "" }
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
        tokenSecret = attributes["git.authtokensecret"]?.nonEmpty
        headerSecret = attributes["git.authheadersecret"]?.nonEmpty
        sshAgent = attributes["git.mountsshsock"]?.nonEmpty
        knownHosts = attributes["git.knownsshhosts"]?.nonEmpty
        signature = try GitSignature(attributes: attributes)
        bundle = try GitBundle(attributes: attributes)
        makesBundle = attributes["git.checkoutbundle"] == "true"
        logsCommands = attributes["git.debugcommands"] == "true"
        try check()
    }

    /// Rejects conflicting attributes.
    ///
    /// Clients match the error texts.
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

    /// Whether the text is a full SHA-1 or SHA-256 object id.
    package static func isCommit(_ text: String) -> Bool {
        let digits = text.utf8
        return (digits.count == 40 || digits.count == 64)
            && digits.allSatisfy { (48...57).contains($0) || (97...102).contains($0) }
    }

    /// Whether the text can be a ref name: it contains no pattern, range or option.
    private static func isRef(_ text: String) -> Bool {
        let forbidden = Set("~^:?*[\\".unicodeScalars)
        return text.utf8.count <= 1024 && !GitRemote.isOption(text)
            && ["..", "@{"].allSatisfy { text.utf8.firstRange(of: $0.utf8) == nil }
            && text.unicodeScalars.allSatisfy { $0.value > 0x20 && $0.value != 0x7f && !forbidden.contains($0) }
    }

    /// Normalises a subdirectory so that it cannot escape the repository.
    private static func path(_ text: String) throws(GitError) -> String {
        guard !text.unicodeScalars.contains(where: { $0.value == 0 }) else {
            throw .attribute("subdir", text, "use the path of a directory")
        }
        return String(GoPath.rooted(text).unicodeScalars.dropFirst())
    }

    /// Whether the request selects the object by id instead of by ref.
    private var namesCommit: Bool { Self.isCommit(ref) || fetchesByCommit || bundle != nil && ref.isEmpty }

    /// The requested object id; nil if the remote must resolve the ref.
    var pinned: String? {
        guard namesCommit else { return nil }
        return Self.isCommit(ref) ? ref : checksum
    }

    /// The canonical identifier that source policies match: `git://HOST/PATH[#REF[:DIRECTORY]]`.
    ///
    /// Credentials and transport are omitted; `git.fullurl` has them. The host is in lower case, without its scheme's
    /// default port.
    package var identifier: String { identifier(at: remote.place) }

    /// The identifier with the host as the client wrote it.
    ///
    /// BuildKit uses this form, so policies may match it too.
    package var writtenIdentifier: String { identifier(at: remote.host) }

    private func identifier(at host: String) -> String {
        let ref = self.ref + (directory.isEmpty ? "" : ":" + directory)
        return "git://" + host + remote.path + (ref.isEmpty ? "" : "#" + ref)
    }
}

extension GitRemote {
    private static let ports = ["http": 80, "https": 443, "ssh": 22, "git": 9418]

    /// The host in lower case, with its port unless that is the scheme's default.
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

    /// The absolute, normalised path on the host.
    fileprivate var path: String {
        let text: String =
            URLParts(scpLike: url)?.path ?? String(URLParts(url).path.unicodeScalars.prefix { $0 != "?" && $0 != "#" })
        return GoPath.rooted(text.removingPercentEncoding ?? text)
    }
}

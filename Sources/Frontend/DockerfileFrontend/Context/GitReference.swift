internal import GoFormats
internal import LLB

/// A Git repository URL with the options from its fragment and query.
struct GitReference: Hashable, Sendable {
    /// The URL without fragment and query.
    var remote: String
    /// Branch, tag or commit; empty is the default branch.
    var ref = ""
    var directory = ""
    var checksum = ""
    var keepsGitDirectory: Bool?
    var includesSubmodules: Bool?
    /// `commit` dates files to the commit; empty uses the time of the checkout.
    var fileTimes = ""
    /// Whether `checksum` is fetched directly, without resolving the ref.
    var fetchesByCommit = false
    var logsCommands: Bool = false

    /// Parses `git://…`, `ssh://…`, `user@host:path`, `github.com/…` and `http(s)://….git`; returns nil for other text.
    ///
    /// Throws for an invalid query, so that a mistyped repository URL is not downloaded as a file.
    init?(_ text: String) throws(DockerfileError) {
        let isShort = text.hasPrefix("github.com/")
        let (address, fragment) = (isShort ? "https://" + text : text).cut(at: "#")
        let (remote, query) = address.cut(at: "?")
        guard isShort || Self.isRemote(remote) else { return nil }
        self.remote = remote
        if let parts = fragment?.cut(at: ":") {
            ref = parts.before
            directory = parts.after ?? ""
        }
        var values: [String: String] = [:]
        for item in query?.split(separator: "&") ?? [] {
            let (key, value) = item.cut(at: "=")
            guard values.updateValue(value ?? "", forKey: key) == nil else {
                throw Self.failure("query \(GoText.quoted(key)) has multiple values")
            }
        }
        for key in values.keys.sorted() { try read(key, values[key] ?? "") }
        if values["branch"] != nil, values["tag"] != nil { throw Self.failure("branch conflicts with tag") }
    }

    private static func failure(_ message: String) -> DockerfileError { DockerfileError(.invalidInstruction, message) }

    private mutating func read(_ key: String, _ value: String) throws(DockerfileError) {
        let flags = ["keep-git-dir", "submodules", "fetch-by-commit"]
        guard !value.isEmpty || flags.contains(key) else {
            throw Self.failure("query \(GoText.quoted(key)) has no value")
        }
        func flag() throws(DockerfileError) -> Bool {
            guard let parsed = value.isEmpty ? true : GoBool.parse(value) else {
                throw Self.failure("invalid \(key) value: \(GoText.quoted(value))")
            }
            return parsed
        }
        switch key {
        case "ref": try Self.set(&ref, value, "ref")
        // Use the full ref, because a name can be both a branch and a tag.
        case "branch": try Self.set(&ref, value.hasPrefix("refs/heads/") ? value : "refs/heads/" + value, "ref")
        case "tag": try Self.set(&ref, value.hasPrefix("refs/tags/") ? value : "refs/tags/" + value, "ref")
        case "subdir": try Self.set(&directory, value, "subdir")
        case "checksum", "commit": checksum = value
        case "mtime" where ["checkout", "commit"].contains(value): fileTimes = value
        case "keep-git-dir": keepsGitDirectory = try flag()
        case "submodules": includesSubmodules = try flag()
        case "fetch-by-commit": fetchesByCommit = try flag()
        case "mtime": throw Self.failure("invalid \(key) value: \(GoText.quoted(value))")
        default:
            let known = flags + ["ref", "branch", "tag", "subdir", "checksum", "commit", "mtime"]
            throw Self.failure("unexpected query \(GoText.quoted(key))" + GoText.hint(for: key, among: known))
        }
    }

    private static func set(_ location: inout String, _ value: String, _ name: String) throws(DockerfileError) {
        guard location.isEmpty || location == value else {
            throw Self.failure("\(name) conflicts: \(GoText.quoted(location)) vs \(GoText.quoted(value))")
        }
        location = value
    }

    private static func isRemote(_ text: String) -> Bool {
        for scheme in ["git://", "ssh://"] where text.hasPrefix(scheme) { return text.count > scheme.count }
        if text.hasPrefix("http://") || text.hasPrefix("https://") { return text.hasSuffix(".git") }
        guard let short = URLParts(scpLike: text), let user = short.userInfo else { return false }
        return !user.isEmpty && !user.contains(":") && !short.path.isEmpty
    }

    var usesSSH: Bool { remote.hasPrefix("ssh://") || !remote.contains("://") }

    /// The source identifier: host and path, then `#ref[:directory]`.
    var identifier: String {
        var text = URLParts.gitIdentifier(of: remote)
        if !ref.isEmpty || !directory.isEmpty { text += "#" + ref }
        if !directory.isEmpty { text += ":" + directory }
        return text
    }

    /// Returns the source op; the URL's own `keep-git-dir` overrides the argument.
    func source(keepsGitDirectory: Bool = false) -> Pb_SourceOp {
        var result = ["git.fullurl": remote]
        if self.keepsGitDirectory ?? keepsGitDirectory { result["git.keepgitdir"] = "true" }
        if includesSubmodules == false { result["git.skipsubmodules"] = "true" }
        if !checksum.isEmpty { result["git.checksum"] = checksum }
        if !fileTimes.isEmpty { result["git.mtime"] = fileTimes }
        if fetchesByCommit { result["git.fetchbycommit"] = "true" }
        if logsCommands { result["git.debugcommands"] = "true" }
        if usesSSH {
            result["git.mountsshsock"] = "default"
        } else if remote.hasPrefix("http") {
            result["git.authtokensecret"] = "GIT_AUTH_TOKEN"
            result["git.authheadersecret"] = "GIT_AUTH_HEADER"
        }
        return Pb_SourceOp(identifier, result)
    }
}

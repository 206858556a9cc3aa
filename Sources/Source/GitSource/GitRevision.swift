/// The object to which a ref resolved.
package struct GitRevision: Sendable, Hashable {
    /// The full ref name, such as `refs/heads/main`, or the object id if that was requested.
    package var ref: String
    /// The id of the commit or annotated tag that the ref points to.
    package var object: String
    /// The commit of an annotated tag; nil for a commit.
    package var commit: String?
    /// The clients that may share the submodules' files; nil if there are no submodules or they are skipped.
    package internal(set) var submoduleScope: String?
    /// Whether the request that resolved the ref had no credentials, which shows that the repository is public.
    package internal(set) var isResolvedAnonymously = false
    /// Whether the checkout must use no credentials: its submodules are unchecked, and all clients share its key.
    package internal(set) var needsAnonymousCheckout = false
    /// A hash of the credentials that the checkout must use, because their holders share its key; empty for any.
    package internal(set) var credentials: String

    package init(ref: String, object: String, commit: String? = nil, credentials: String = "") {
        self.ref = ref
        self.object = object
        self.commit = commit
        self.credentials = credentials
    }

    /// Parses the output of `git ls-remote --symref` for `HEAD`, or for a ref and `REF^{}`.
    ///
    /// An ambiguous name resolves to `refs/NAME` first, then the branch, then the tag.
    ///
    /// - Throws: `GitError.unknownRef`.
    package init(listing: String, request: GitRequest) throws(GitError) {
        var objects: [Substring: Substring] = [:]
        var defaultBranch: Substring?
        for line in listing.split(separator: "\n") {
            let parts = line.split(separator: "\t", maxSplits: 1)
            guard parts.count == 2 else { continue }
            if parts[0].hasPrefix("ref: ") {
                if parts[1] == "HEAD" { defaultBranch = parts[0].dropFirst("ref: ".count) }
            } else if GitRequest.isCommit(String(parts[0])) {
                objects[parts[1]] = parts[0]
            }
        }
        if request.ref.isEmpty || request.ref == "HEAD" {
            guard let head = objects["HEAD"] else { throw .unknownRef("HEAD", remote: request.remote.shownURL) }
            self.init(ref: defaultBranch.map(String.init) ?? "HEAD", object: String(head))
            return
        }
        let names = ["refs/", "refs/heads/", "refs/tags/"].map { prefix in
            request.ref.hasPrefix(prefix) ? request.ref : prefix + request.ref
        }
        for name in names {
            guard let object = objects[name[...]] else { continue }
            self.init(
                ref: name, object: String(object),
                commit: name.hasPrefix("refs/tags/") ? objects[(name + "^{}")[...]].map(String.init) : nil)
            return
        }
        throw .unknownRef(request.ref, remote: request.remote.shownURL)
    }

    /// The commit id; for a tag that was requested by id, the tag's id.
    package var commitName: String { commit ?? object }

    /// Throws `GitError.checksum` unless the id of the commit or its tag starts with `checksum`.
    func check(_ checksum: String) throws(GitError) {
        let names = [object, commit].compactMap(\.self)
        guard checksum.isEmpty || names.contains(where: { $0.hasPrefix(checksum) }) else {
            throw .checksum(wanted: checksum, actual: names.joined(separator: " or "))
        }
    }

    /// Returns the values that identify a checkout in its cache key, on any node.
    ///
    /// The remote is included: otherwise a client with access to one repository could name a commit of another and
    /// receive its cached files.
    package func identity(of request: GitRequest) -> [String] {
        var identity = [request.keepsGitDirectory || request.makesBundle ? object : commitName]
        identity += [request.remote.shownURL, "subdir=" + request.directory]
        if request.keepsGitDirectory { identity.append("with .git, " + ref) }
        if request.makesBundle { identity.append("as bundle, " + ref) }
        if let bundle = request.bundle { identity.append("from \(bundle.digest)") }
        if request.skipsSubmodules { identity.append("no submodules") }
        if let submoduleScope { identity.append("submodules for " + submoduleScope) }
        if request.fileTimes == .commit { identity.append("times of the commit") }
        return identity
    }
}

/// What a ref means now.
package struct GitRevision: Sendable, Hashable {
    /// The whole name of the ref, such as `refs/heads/main`; the object's own name when it was asked for by that.
    package var ref: String
    /// What the ref points at: a commit, or the object of an annotated tag.
    package var object: String
    /// The commit of an annotated tag; nil for a commit.
    package var commit: String?
    /// Who may have the files of its submodules; nil when there are none, or they are left out.
    var submoduleScope: String?

    package init(ref: String, object: String, commit: String? = nil) {
        self.ref = ref
        self.object = object
        self.commit = commit
    }

    /// Reads what `git ls-remote --symref` says of `HEAD`, or of a ref and `REF^{}`.
    ///
    /// A name that several refs have means, in this order, the one that `refs/` makes whole, the branch, the tag.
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

    /// The commit, as far as it is known without the object.
    package var commitName: String { commit ?? object }

    /// - Throws: `GitError.checksum` unless the hash of the commit, or of its tag, begins so.
    func check(_ checksum: String) throws(GitError) {
        let names = [object, commit].compactMap(\.self)
        guard checksum.isEmpty || names.contains(where: { $0.hasPrefix(checksum) }) else {
            throw .checksum(wanted: checksum, actual: names.joined(separator: " or "))
        }
    }

    /// What makes two trees of git sources the same, at whichever node they were fetched.
    ///
    /// The remote is a part of it: whoever may read one repository, or has one of his own, could else name the commit of
    /// another one and get its files.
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

/// The attributes by which a home node tells the node that fetches a source which object it has found.
extension GitRevision {
    private static let (refName, objectName) = ("peerbuild.git.ref", "peerbuild.git.object")

    /// What a home node has found; nil in a definition as a client sends it.
    package init?(foundIn attributes: [String: String]) {
        guard let ref = attributes[Self.refName], let object = attributes[Self.objectName], GitRequest.isCommit(object)
        else { return nil }
        self.init(ref: ref, object: object)
    }

    /// Adds it to the attributes of a source, or removes what a client may have put there.
    package static func store(_ revision: GitRevision?, in attributes: inout [String: String]) {
        attributes[refName] = revision?.ref
        attributes[objectName] = revision?.object
    }
}

internal import Files
internal import Foundation
internal import Glibc

/// Checks out a commit and its submodules into an empty directory.
struct GitCheckout: Sendable {
    let program: GitCLI
    let request: GitRequest
    let revision: GitRevision
    /// The bare repository that has the commit.
    let repository: String
    /// A directory for temporary files.
    let scratch: String
    /// The destination directory.
    let root: String

    private var commit: String { revision.object + "^{commit}" }
    private var format: String { "--object-format=" + GitFetch.objectFormat(of: revision.object) }

    /// - Throws: `GitError`, `SystemError`.
    func run() async throws {
        if request.makesBundle { return try await writeBundle() }
        if request.keepsGitDirectory, request.directory.isEmpty {
            try await keepRepository()
        } else {
            // A checkout of a subdirectory has no `.git`, as in BuildKit.
            let tree = request.directory.isEmpty ? root : root + "/checkout-" + UUID().uuidString
            try await writeFiles(to: tree)
            if tree != root { try moveDirectory(from: tree) }
        }
        guard request.fileTimes == .commit else { return }
        let time = try await program.run(
            ["--git-dir=" + repository, "log", "-1", "--format=%ct", commit], in: "/",
            .local("read the commit of", request.remote))
        let seconds = String(decoding: time, as: UTF8.self).trimmingCharacters(in: .whitespacesAndNewlines)
        guard let seconds = Int64(seconds) else { return }
        try await find([".", "-exec", "/usr/bin/touch", "--no-dereference", "--date=@\(seconds)", "--", "{}", "+"])
    }

    /// Checks out the files without `.git`.
    ///
    /// Submodules are fetched into a temporary repository, so that one commit cannot affect the checkout of another.
    private func writeFiles(to tree: String) async throws {
        let own = scratch + "/repository"
        try FileManager.default.createDirectory(atPath: tree, withIntermediateDirectories: true)
        try await git(["init", "--quiet", "--bare", "--template=", format, own], in: "/")
        try FileManager.default.createDirectory(atPath: own + "/objects/info", withIntermediateDirectories: true)
        try Data((repository + "/objects\n").utf8).write(to: URL(fileURLWithPath: own + "/objects/info/alternates"))
        // The file disappears if a concurrent fetch unshallows the repository.
        if let shallow = FileManager.default.contents(atPath: repository + "/shallow") {
            try shallow.write(to: URL(fileURLWithPath: own + "/shallow"))
        }
        let place = ["--git-dir=" + own, "--work-tree=" + tree]
        try await git(place + ["read-tree", "--reset", "-u", commit], in: tree)
        guard try await writeSubmodules(place, in: tree) else { return }
        // These `.git` files point to repositories outside the tree.
        try await find([tree, "-name", ".git", "-prune", "-exec", "/bin/rm", "-rf", "--", "{}", "+"])
    }

    /// Checks out a standalone repository with this one commit, under the requested ref.
    private func keepRepository() async throws {
        let directory = root + "/.git"
        try await git(["init", "--quiet", "--template=", format, root], in: root)
        var reader = program
        reader.protocols = "file"
        let isNamed = revision.ref.hasPrefix("refs/")
        let source = "file://" + repository.replacingOccurrences(of: "%", with: "%25")
        try await reader.run(
            [
                "--git-dir=" + directory, "fetch", "--quiet", "--update-head-ok", "--depth=1", "--no-tags",
                "--no-write-fetch-head", "--", source,
                GitFetch.ref(of: revision.object) + ":" + (isNamed ? revision.ref : "refs/fetched"),
            ], in: root, .local("copy", request.remote))
        let place = ["--git-dir=" + directory, "--work-tree=" + root]
        try await git(place + ["checkout", "--quiet", "--force", "--detach", commit], in: root)
        if !isNamed { try await git(place + ["update-ref", "-d", "refs/fetched"], in: root) }
        try await writeSubmodules(place, in: root)
        try await git(place + ["config", "remote.origin.fetch", "+refs/heads/*:refs/remotes/origin/*"], in: root)
    }

    /// Writes a bundle with the ref and its full history.
    private func writeBundle() async throws {
        let own = scratch + "/repository"
        let ref = revision.ref.hasPrefix("refs/") ? revision.ref : "refs/heads/main"
        try await git(["init", "--quiet", "--bare", "--template=", format, own], in: "/")
        try await program.forRemote.run(
            [
                "--git-dir=" + own, "fetch", "--no-tags", "--no-write-fetch-head", "--progress", GitCLI.remoteName,
                revision.object + ":" + ref,
            ], in: "/", .transfer("fetch remote", request.remote))
        try await git(["--git-dir=" + own, "bundle", "create", "--quiet", root + "/bundle", ref], in: "/")
    }

    /// Checks out the submodules; returns whether there are any.
    @discardableResult
    private func writeSubmodules(_ place: [String], in tree: String) async throws -> Bool {
        // Submodule URLs may be relative to this URL.
        try await git(place + ["config", "remote.origin.url", request.remote.shownURL], in: tree)
        guard !request.skipsSubmodules, Self.isRegularFile(tree + "/.gitmodules") else { return false }
        // Not `--recursive`, with which git would act on nested `.gitmodules` files that were not checked.
        var pending = [(tree, place)]
        var seen: Set<[UInt8]> = []
        while let (tree, place) = pending.popLast() {
            for path in try await updateSubmodules(place, in: tree) {
                guard let nested = Self.workTree(path, below: tree), seen.insert(Array(nested.utf8)).inserted,
                    Self.isRegularFile(nested + "/.gitmodules")
                else { continue }
                pending.append((nested, ["--git-dir=" + nested + "/.git", "--work-tree=" + nested]))
            }
        }
        return true
    }

    /// Checks out the direct submodules of a work tree, and returns the paths that its `.gitmodules` lists.
    private func updateSubmodules(_ place: [String], in tree: String) async throws -> [String] {
        let work = GitCLI.Work.transfer("update submodules for", request.remote)
        let config = try await program.run(
            place + ["config", "--file", ".gitmodules", "--no-includes", "-z", "--list"], in: tree, work)
        guard let paths = SubmoduleList.checkedPaths(config: config) else {
            throw work.stopped("a submodule's name, path or URL has control characters or is not UTF-8; rename it")
        }
        // This resolves the URLs of the submodules that the commit has.
        try await program.run(place + ["submodule", "init"], in: tree, work)
        let resolved = try await program.run(place + ["config", "--local", "-z", "--list"], in: tree, work)
        guard !SubmoduleList.urlsToClone(config: resolved).contains(where: { Self.isLocal($0, in: tree) }) else {
            throw work.stopped("a submodule's URL is a local path; use the URL of a remote repository")
        }
        let arguments = place + ["submodule", "update", "--progress"]
        do {
            try await program.run(arguments + ["--depth=1"], in: tree, work)
        } catch GitError.failed(_, _, let stderr) where stderr.contains("shallow") {
            try await program.run(arguments, in: tree, work)
        }
        return paths
    }

    /// Whether a URL is a path, or could lead from the work tree to one.
    ///
    /// Git refuses to clone these, but its error shows whether the path exists on the node.
    private static func isLocal(_ url: String, in tree: String) -> Bool {
        let first = url.unicodeScalars.prefix { $0 != "/" }
        return !first.contains(":")
            || ["", ".git", ".bundle"].contains { stat.of(tree + "/" + String(first) + $0) != nil }
    }

    /// Returns the directory of a submodule that git has checked out; nil if the path has `..` or a symbolic link.
    private static func workTree(_ path: String, below tree: String) -> String? {
        var directory = tree
        for part in path.unicodeScalars.split(separator: "/").map({ String($0) }) {
            directory += "/" + part
            guard part != ".", part != "..", stat.of(directory)?.isDirectory == true else { return nil }
        }
        // No commit can contain this name.
        return directory != tree && isRegularFile(directory + "/.git") ? directory : nil
    }

    private static func isRegularFile(_ path: String) -> Bool { stat.of(path)?.isRegularFile == true }

    /// Moves a subdirectory of the checkout to the root, and removes the rest.
    ///
    /// Symbolic links are not followed, because they could point to the node's files.
    private func moveDirectory(from tree: String) throws {
        let noDirectory = GitError.directory(request.directory, remote: request.remote.shownURL)
        var directory = try FileDescriptor.open(tree, O_RDONLY | O_DIRECTORY)
        for part in request.directory.unicodeScalars.split(separator: "/") {
            do throws(SystemError) {
                directory = try directory.open(
                    beneath: Array(String(part).utf8CString), O_RDONLY | O_DIRECTORY | O_NOFOLLOW, shown: String(part))
            } catch {
                throw [ENOENT, ENOTDIR, ELOOP, ENAMETOOLONG].contains(error.code) ? noDirectory : error
            }
        }
        let target = try FileDescriptor.open(root, O_RDONLY | O_DIRECTORY)
        for name in try DirectoryListing.names(in: directory, shown: request.directory) {
            let text = name.map { CChar(bitPattern: $0) } + [0]
            guard renameat(directory.number, text, target.number, text) == 0 else {
                throw SystemError("rename", String(decoding: name, as: UTF8.self), code: errno)
            }
        }
        if let failure = FileTree.remove(tree) { throw failure }
    }

    private func git(_ arguments: [String], in directory: String) async throws {
        try await program.run(arguments, in: directory, .local("checkout remote", request.remote))
    }

    private func find(_ arguments: [String]) async throws {
        try await program.runTool(["/usr/bin/find"] + arguments, in: root, .local("checkout remote", request.remote))
    }
}

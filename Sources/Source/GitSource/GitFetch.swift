internal import Foundation

/// Fetches one commit or tag, and the objects it needs, into a bare repository on this node.
struct GitFetch: Sendable {
    let program: GitCLI
    let remote: GitRemote
    let object: String
    /// The bare repository, created if it does not exist.
    let repository: String

    /// A marker file that exists during a fetch, and remains if git is killed.
    private static let unfinished = "/peerbuild-unfinished"

    static func objectFormat(of object: String) -> String { object.utf8.count == 64 ? "sha256" : "sha1" }

    /// Returns the ref that marks an object as completely fetched.
    static func ref(of object: String) -> String { "refs/kept/" + object }

    /// Whether a repository has the object and everything it needs.
    static func has(_ object: String, in repository: String) -> Bool {
        FileManager.default.fileExists(atPath: repository + "/" + ref(of: object))
    }

    /// Fetches by object id, so that the result is the resolved commit even if the ref has moved.
    ///
    /// - Throws: `GitError`, also if the remote does not have the object.
    func run() async throws {
        let kept = Self.ref(of: object)
        if !FileManager.default.fileExists(atPath: repository + "/HEAD") { try await make() }
        try await removeStaleFiles()
        let mark = repository + Self.unfinished
        try Data().write(to: URL(fileURLWithPath: mark))
        do {
            try await fetch(["--depth=1"], [object + ":" + kept])
        } catch GitError.failed(_, _, let stderr) where stderr.contains("shallow") {
            // The dumb HTTP protocol does not support shallow fetches.
            try await fetch([], [object + ":" + kept])
        } catch GitError.failed(_, _, let stderr)
            where stderr.contains("not our ref") || stderr.contains("unadvertised object")
        {
            try await fetchAll()
        }
        try? FileManager.default.removeItem(atPath: mark)
    }

    /// Removes the locks and partial packs of a killed git.
    ///
    /// No other process fetches into the repository.
    private func removeStaleFiles() async throws {
        guard FileManager.default.fileExists(atPath: repository + Self.unfinished) else { return }
        try await program.runTool(
            [
                "/usr/bin/find", repository, "-type", "f", "(", "-name", "*.lock", "-o", "-name", "tmp_*", ")",
                "-delete",
            ], in: "/", .local("clean up the repository of", remote))
    }

    /// Fetches the commit and its trees as a partial clone; blobs are fetched from the same remote on demand.
    func runWithoutBlobs() async throws {
        try await make()
        try await fetch(["--depth=1", "--filter=blob:none"], [object + ":" + Self.ref(of: object)])
    }

    private func make() async throws {
        try await program.run(
            [
                "init", "--quiet", "--bare", "--template=",
                "--object-format=" + Self.objectFormat(of: object), repository,
            ], in: "/", .local("create a repository for", remote))
    }

    private func fetch(_ options: [String], _ refs: [String]) async throws {
        let arguments = [
            "--git-dir=" + repository, "fetch", "--no-tags", "--no-write-fetch-head", "--force", "--progress",
        ]
        try await program.forRemote.run(
            arguments + options + [GitCLI.remoteName] + refs, in: "/", .transfer("fetch remote", remote))
    }

    /// Fetches all branches and tags, for servers that do not allow fetching by object id.
    private func fetchAll() async throws {
        let isShallow = FileManager.default.fileExists(atPath: repository + "/shallow")
        // --prune: a new branch may have the name of an old directory of branches. --quiet: there may be many refs.
        try await fetch(
            ["--quiet", "--prune"] + (isShallow ? ["--unshallow"] : []),
            ["+refs/heads/*:refs/all/heads/*", "+refs/tags/*:refs/all/tags/*"])
        // This fails if the object is still missing.
        try await program.run(
            ["--git-dir=" + repository, "update-ref", Self.ref(of: object), object], in: "/",
            .local("find \(object) in", remote))
    }
}

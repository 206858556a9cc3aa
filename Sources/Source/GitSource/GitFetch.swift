internal import Foundation

/// Brings one object of a remote, and what it consists of, into a bare repository of this node.
struct GitFetch: Sendable {
    let program: GitCLI
    let remote: GitRemote
    let object: String
    /// The bare repository; it is made when it does not exist.
    let repository: String

    /// A file that is there while git fetches, and stays when git is killed.
    private static let unfinished = "/peerbuild-unfinished"

    static func objectFormat(of object: String) -> String { object.utf8.count == 64 ? "sha256" : "sha1" }

    /// The ref that says that an object is here with all that belongs to it.
    static func ref(of object: String) -> String { "refs/kept/" + object }

    /// Whether a repository has the object with all that belongs to it.
    static func has(_ object: String, in repository: String) -> Bool {
        FileManager.default.fileExists(atPath: repository + "/" + ref(of: object))
    }

    /// By the object's own name, so that it is the one that the ref meant when it was asked for.
    ///
    /// - Throws: `GitError`: also if the remote does not have it.
    func run() async throws {
        let kept = Self.ref(of: object)
        if !FileManager.default.fileExists(atPath: repository + "/HEAD") { try await make() }
        try await removeStaleFiles()
        let mark = repository + Self.unfinished
        try Data().write(to: URL(fileURLWithPath: mark))
        do {
            try await fetch(["--depth=1"], [object + ":" + kept])
        } catch GitError.failed(_, _, let stderr) where stderr.contains("shallow") {
            // A server that only gives files.
            try await fetch([], [object + ":" + kept])
        } catch GitError.failed(_, _, let stderr)
            where stderr.contains("not our ref") || stderr.contains("unadvertised object")
        {
            try await fetchAll()
        }
        try? FileManager.default.removeItem(atPath: mark)
    }

    /// Removes locks and parts of packs that a git left which was killed: nobody else fetches into the repository.
    private func removeStaleFiles() async throws {
        guard FileManager.default.fileExists(atPath: repository + Self.unfinished) else { return }
        try await program.runTool(
            [
                "/usr/bin/find", repository, "-type", "f", "(", "-name", "*.lock", "-o", "-name", "tmp_*", ")",
                "-delete",
            ], in: "/", .local("clean up the repository of", remote))
    }

    /// Brings the commit and its directories; files come when they are read, from the same remote.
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

    /// For a server that gives only what its refs name: the object may lie anywhere below them.
    private func fetchAll() async throws {
        let isShallow = FileManager.default.fileExists(atPath: repository + "/shallow")
        // Pruned first: a branch may now have the name of a directory of branches. Quiet: there may be many.
        try await fetch(
            ["--quiet", "--prune"] + (isShallow ? ["--unshallow"] : []),
            ["+refs/heads/*:refs/all/heads/*", "+refs/tags/*:refs/all/tags/*"])
        // Says so, if it still isn't there.
        try await program.run(
            ["--git-dir=" + repository, "update-ref", Self.ref(of: object), object], in: "/",
            .local("find \(object) in", remote))
    }
}

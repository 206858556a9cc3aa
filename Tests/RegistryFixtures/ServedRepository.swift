internal import Foundation

/// A git repository in a temporary directory, served over git's dumb HTTP protocol.
package final class ServedRepository: Sendable {
    package let directory: String
    package let server: LoopbackHTTPServer

    /// The URL of the repository.
    package var url: String { "http://\(server.host)/r.git" }
    /// The LLB source identifier of the repository.
    package var identifier: String { "git://\(server.host)/r.git" }

    /// Creates an empty repository with the branch `main`; it serves only requests that `admits` accepts.
    package static func start(
        objectFormat: String = "sha1", admits: @escaping @Sendable (LoopbackHTTPServer.Request) -> Bool = { _ in true }
    ) async throws -> ServedRepository {
        let directory = FileManager.default.temporaryDirectory.path + "/peerbuild-git-" + UUID().uuidString
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
        let server = try await LoopbackHTTPServer.start { request in
            guard admits(request) else { return LoopbackHTTPServer.Response(401) }
            let path = request.target.prefix { $0 != "?" }
            guard path.hasPrefix("/r.git/"), !path.contains(".."),
                let data = FileManager.default.contents(atPath: directory + "/.git/" + path.dropFirst("/r.git/".count))
            else { return LoopbackHTTPServer.Response(404) }
            return LoopbackHTTPServer.Response(200, body: [UInt8](data))
        }
        let repository = ServedRepository(directory: directory, server: server)
        try repository.git("init", "--quiet", "-b", "main", "--object-format=" + objectFormat)
        return repository
    }

    private init(directory: String, server: LoopbackHTTPServer) {
        self.directory = directory
        self.server = server
    }

    /// Runs git in the repository and returns its output without the final newline.
    @discardableResult
    package func git(_ arguments: String...) throws -> String {
        let settings = ["user.name=test", "user.email=test@localhost", "tag.gpgSign=false", "commit.gpgSign=false"]
        let output = try DockerRegistry.output(
            "/usr/bin/git", ["-C", directory] + settings.flatMap { ["-c", $0] } + arguments)
        return output.trimmingCharacters(in: .newlines)
    }

    /// Commits files, given by path, at `time` in Unix seconds, and returns the commit id.
    @discardableResult
    package func commit(_ files: [String: String], at time: Int = 1_700_000_101) throws -> String {
        for (path, text) in files {
            let url = URL(fileURLWithPath: directory + "/" + path)
            try FileManager.default.createDirectory(
                at: url.deletingLastPathComponent(), withIntermediateDirectories: true)
            try Data(text.utf8).write(to: url)
        }
        try git("add", "--all")
        _ = try DockerRegistry.output(
            "/usr/bin/env",
            [
                "GIT_COMMITTER_DATE=@\(time) +0000", "GIT_COMMITTER_NAME=test", "GIT_COMMITTER_EMAIL=test@localhost",
                "GIT_AUTHOR_NAME=test", "GIT_AUTHOR_EMAIL=test@localhost", "git", "-C", directory, "-c",
                "commit.gpgSign=false", "commit", "--quiet", "--allow-empty", "-m", "change",
            ])
        try publish()
        return try git("rev-parse", "HEAD")
    }

    /// Updates the index files that the dumb protocol needs.
    package func publish() throws { try git("update-server-info") }

    /// Stops the server and removes the repository.
    package func stop() async throws {
        try await server.stop()
        try FileManager.default.removeItem(atPath: directory)
    }
}

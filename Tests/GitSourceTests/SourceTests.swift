import ClusterModel
import Files
import Foundation
import Interfaces
import OCI
import Processes
import RegistryFixtures
import Snapshots
import Synchronization
import Testing

@testable import GitSource

/// Real repositories, read by git over loopback.
@Suite(.timeLimit(.minutes(2))) struct SourceTests {
    private final class Session: StepSession {
        let secrets: Mutex<[String: String]>
        init(_ secrets: [String: String] = [:]) { self.secrets = Mutex(secrets) }
        func secret(_ id: String) async throws -> [UInt8]? { secrets.withLock { $0[id] }.map { Array($0.utf8) } }
        func credentials(forHost host: String) async throws -> RegistryCredentials? { nil }
        func connectSSHAgent(_ id: String) async throws -> any ByteDuplex { throw GitError.noSSHAgent(id) }
        func hasSSHAgent(_ id: String) async throws -> Bool { false }
    }

    /// A node's stores in a temporary directory.
    private struct Node {
        let directory: String
        let snapshots: SnapshotStore
        let source: GitSource

        init() throws {
            let directory = FileManager.default.temporaryDirectory.path + "/peerbuild-git-" + UUID().uuidString
            self.directory = directory
            try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
            snapshots = try SnapshotStore(root: directory + "/snapshots")
            source = try GitSource(
                snapshots: snapshots, directory: directory + "/git", blobPath: { "\(directory)/\($0.hex)" })
        }

        /// Returns the files of a source, by path.
        func files(
            _ repository: ServedRepository, _ fragment: String = "", _ attributes: [String: String] = [:],
            session: Session = Session(), scope: CacheScope = .root
        ) async throws -> [String: String] {
            let request = try GitRequest(
                identifier: repository.identifier + fragment,
                attributes: attributes.merging(["git.fullurl": repository.url]) { own, _ in own })
            var build = BuildIdentity(id: BuildID("build"))
            build.scope = scope
            let context = OperationContext(session: session, build: build)
            let revision = try await source.resolve(request, context: context)
            let view = try snapshots.view(
                of: try await source.tree(request, revision, context: context), chargedTo: nil)
            defer { view.release() }
            var files: [String: String] = [:]
            for path in try FileManager.default.subpathsOfDirectory(atPath: view.path) where !path.hasPrefix(".git/") {
                files[path] =
                    FileManager.default.contents(atPath: view.path + "/" + path)
                    .map { String(decoding: $0, as: UTF8.self) } ?? ""
            }
            return files
        }
    }

    private static func with(
        objectFormat: String = "sha1", admits: @escaping @Sendable (LoopbackHTTPServer.Request) -> Bool = { _ in true },
        _ body: (Node, ServedRepository) async throws -> Void
    ) async throws {
        let node = try Node()
        defer { try? FileManager.default.removeItem(atPath: node.directory) }
        let repository = try await ServedRepository.start(objectFormat: objectFormat, admits: admits)
        do { try await body(node, repository) } catch {
            try await repository.stop()
            throw error
        }
        try await repository.stop()
    }

    @Test(arguments: ["sha1", "sha256"])
    func `branches, tags, commits and subdirectories are checked out`(objectFormat: String) async throws {
        try await Self.with(objectFormat: objectFormat) { node, repository in
            let first = try repository.commit(["note": "first", "sub/dir/file": "deep"])
            try repository.git("tag", "-a", "v1", "-m", "v1")
            try repository.commit(["note": "second"])
            #expect(try await node.files(repository)["note"] == "second")
            #expect(try await node.files(repository, "#v1")["note"] == "first")
            #expect(try await node.files(repository, "#" + first)["note"] == "first")
            #expect(try await node.files(repository, "#v1:sub/dir") == ["file": "deep"])
            let kept = try await node.files(repository, "#v1", ["git.keepgitdir": "true"])
            #expect(kept[".git"] != nil && kept["note"] == "first")
            await #expect(throws: GitError.self) { try await node.files(repository, "#v1:note") }
            await #expect(throws: GitError.self) { try await node.files(repository, "#v2") }
            await #expect(throws: GitError.self) { try await node.files(repository, "#v1", ["git.checksum": "0123"]) }
        }
    }

    @Test func `a session sees one commit, and a later fetch is incremental`() async throws {
        try await Self.with { node, repository in
            try repository.commit(["note": "first"])
            let session = Session()
            #expect(try await node.files(repository, session: session)["note"] == "first")
            try repository.commit(["note": "second"])
            #expect(try await node.files(repository, session: session)["note"] == "first")
            let requested = repository.server.requests.count
            #expect(try await node.files(repository, session: session)["note"] == "first")
            #expect(repository.server.requests.count == requested)
            #expect(try await node.files(repository)["note"] == "second")
            #expect(await node.source.store.usage().count == 1)
        }
    }

    @Test func `a commit that the remote no longer serves is not read from the repository of another scope`()
        async throws
    {
        try await Self.with { node, repository in
            let (owner, other) = (try #require(CacheScope("a")), try #require(CacheScope("b")))
            let first = try repository.commit(["note": "first"])
            let removed = try repository.commit(["note": "removed"])
            #expect(try await node.files(repository, scope: owner)["note"] == "removed")
            #expect(await node.source.store.usage().map(\.directory.scopePath) == ["a"])
            try repository.git("reset", "--hard", first)
            try repository.git("reflog", "expire", "--expire=now", "--all")
            try repository.git("prune", "--expire=now")
            try repository.publish()
            await #expect(throws: GitError.self) { try await node.files(repository, "#" + removed, scope: other) }
            #expect(try await node.files(repository, "#" + removed, scope: owner)["note"] == "removed")
        }
    }

    @Test func `a private repository requires the client's token`() async throws {
        let authorization = "basic " + Data("x-access-token:secret".utf8).base64EncodedString()
        try await Self.with(admits: { $0.header("Authorization") == authorization }) { node, repository in
            try repository.commit(["note": "private"])
            let names = ["git.authtokensecret": "GIT_AUTH_TOKEN", "git.authheadersecret": "GIT_AUTH_HEADER"]
            let secrets = ["GIT_AUTH_TOKEN.\(repository.server.host)": "secret\n", "GIT_AUTH_TOKEN": "other"]
            #expect(try await node.files(repository, "", names, session: Session(secrets))["note"] == "private")
            await #expect(throws: GitError.self) { try await node.files(repository, "", names) }
        }
    }

    @Test func `a repository stays private when the secret that resolved it is removed`() async throws {
        try await Self.with(admits: { $0.header("Authorization") != nil }) { node, repository in
            try repository.commit(["note": "private"])
            let request = try GitRequest(
                identifier: repository.identifier,
                attributes: ["git.fullurl": repository.url, "git.authtokensecret": "token"])
            let session = Session(["token": "a"])
            _ = try await node.source.resolve(request, context: OperationContext(session: session))
            session.secrets.withLock { $0 = [:] }
            let revision = try await node.source.identify(request, context: OperationContext(session: session))
            #expect(!revision.isResolvedAnonymously)
            #expect(await !node.source.isPublic(request.remote, for: nil))
        }
    }

    @Test func `a checkout with possibly private submodules is shared only with equal credentials`() async throws {
        try await Self.with { node, repository in
            let first = try repository.commit([".gitmodules": "[submodule \"s\"]\n\tpath = s\n\turl = ../s.git\n"])
            func identity(_ token: String?, _ more: [String: String] = [:]) async throws -> [String] {
                let names = ["git.fullurl": repository.url, "git.authtokensecret": "token"]
                let request = try GitRequest(
                    identifier: repository.identifier, attributes: names.merging(more) { own, _ in own })
                let session = Session(token.map { ["token": $0] } ?? [:])
                return try await node.source.identify(request, context: OperationContext(session: session))
                    .identity(of: request)
            }
            // So far the commit has only a `.gitmodules` file.
            let listed = [try await identity("a"), try await identity("b")]
            #expect(listed[0] == listed[1])
            try FileManager.default.createDirectory(
                atPath: repository.directory + "/s", withIntermediateDirectories: false)
            try repository.git("update-index", "--add", "--cacheinfo", "160000,\(first),s")
            try repository.commit([:])
            let identities = [try await identity("a"), try await identity("b"), try await identity(nil)]
            #expect(Set(identities).count == 3)
            let again = try await identity("a")
            #expect(again == identities[0])
            let without = ["git.skipsubmodules": "true"]
            let plain = [try await identity("a", without), try await identity(nil, without)]
            #expect(plain[0] == plain[1])
        }
    }

    @Test func `a checkout that is keyed by one token is not made with another`() async throws {
        try await Self.with { node, repository in
            let first = try repository.commit(["note": "text"])
            try FileManager.default.createDirectory(
                atPath: repository.directory + "/s", withIntermediateDirectories: false)
            try repository.git("update-index", "--add", "--cacheinfo", "160000,\(first),s")
            // The comment makes the check of the submodules inconclusive.
            try repository.commit([".gitmodules": "# ä\n[submodule \"s\"]\n\tpath = s\n\turl = \(repository.url)\n"])
            let request = try GitRequest(
                identifier: repository.identifier,
                attributes: ["git.fullurl": repository.url, "git.authtokensecret": "token"])
            let session = Session(["token": "a"])
            let context = OperationContext(session: session)
            let revision = try await node.source.identify(request, context: context)
            _ = try await node.source.tree(request, revision, context: context)
            session.secrets.withLock { $0["token"] = "b" }
            let error = await #expect(throws: GitError.self) {
                try await node.source.tree(request, revision, context: context)
            }
            #expect(error?.description.contains("credentials have changed") == true)
        }
    }

    @Test func `a repository resolves even if its submodules cannot be checked`() async throws {
        try await Self.with { node, repository in
            let first = try repository.commit([".gitmodules": "[submodule \"s\"]\n\tpath = s\n\turl = host:s\n"])
            try FileManager.default.createDirectory(
                atPath: repository.directory + "/s", withIntermediateDirectories: false)
            try repository.git("update-index", "--add", "--cacheinfo", "160000,\(first),s")
            let commit = try repository.commit([:])
            let request = try GitRequest(
                identifier: repository.identifier,
                attributes: ["git.fullurl": repository.url, "git.authtokensecret": "token"])
            let anonymous = try await node.source.identify(request, context: OperationContext(session: Session()))
            #expect(await node.source.store.usage().isEmpty, "the files are another node's to fetch")
            let session = Session(["token": "a"])
            let revision = try await node.source.identify(request, context: OperationContext(session: session))
            #expect(anonymous.object == commit && revision.object == commit)
            #expect(anonymous.isResolvedAnonymously && anonymous.needsAnonymousCheckout)
            #expect(!revision.isResolvedAnonymously && !revision.needsAnonymousCheckout)
        }
    }

    @Test func `the stale files of a killed git are removed before the next fetch`() async throws {
        try await Self.with { node, repository in
            try repository.commit(["note": "first"])
            #expect(try await node.files(repository)["note"] == "first")
            let name = try #require(await node.source.store.usage().first?.name)
            let kept = node.directory + "/git/repositories/" + name
            for name in ["/peerbuild-unfinished", "/shallow.lock", "/objects/pack/tmp_pack_x"] {
                try Data("x".utf8).write(to: URL(fileURLWithPath: kept + name))
            }
            try repository.commit(["note": "second"])
            #expect(try await node.files(repository)["note"] == "second")
            #expect(!FileManager.default.fileExists(atPath: kept + "/objects/pack/tmp_pack_x"))
            #expect(!FileManager.default.fileExists(atPath: kept + "/peerbuild-unfinished"))
        }
    }

    @Test func `a symbolic link cannot escape the repository, and a missing filter is ignored`() async throws {
        try await Self.with { node, repository in
            try FileManager.default.createSymbolicLink(
                atPath: repository.directory + "/out", withDestinationPath: "/etc")
            try repository.commit([".gitattributes": "* filter=x\n", "note": "text"])
            let error = await #expect(throws: GitError.self) { try await node.files(repository, "#main:out") }
            #expect(error?.description.hasPrefix("invalid subdir out") == true)
            #expect(try await node.files(repository)["note"] == "text")
        }
    }

    @Test func `a submodule's update command does not run`() async throws {
        try await Self.with { node, repository in
            let first = try repository.commit(["note": "text"])
            try FileManager.default.createDirectory(
                atPath: repository.directory + "/s", withIntermediateDirectories: false)
            try repository.git("update-index", "--add", "--cacheinfo", "160000,\(first),s")
            let submodule = "[submodule \"s\"]\n\tpath = s\n\turl = \(repository.url)\n"
            try repository.commit([".gitmodules": submodule])
            // The submodule can be fetched, so only the command differs below.
            #expect(try await node.files(repository)["s/note"] == "text")
            let mark = node.directory + "/mark"
            try repository.commit([".gitmodules": submodule + "\tupdate = !touch \(mark)\n"])
            let error = await #expect(throws: GitError.self) { try await node.files(repository) }
            #expect(error?.description.contains("submodule.s.update") == true)
            #expect(!FileManager.default.fileExists(atPath: mark))
            #expect(try await node.files(repository, "", ["git.skipsubmodules": "true"])["note"] == "text")
        }
    }

    @Test func `nested submodules are checked out, and each level is checked first`() async throws {
        try await Self.with { node, repository in
            try FileManager.default.createDirectory(
                atPath: repository.directory + "/s", withIntermediateDirectories: false)
            let list = "[submodule \"s\"]\n\tpath = s\n\turl = \(repository.url)\n"
            func nest(_ commit: String, _ text: String) throws -> String {
                try repository.git("update-index", "--add", "--cacheinfo", "160000,\(commit),s")
                return try repository.commit([".gitmodules": text])
            }
            let first = try repository.commit(["note": "marker"])
            _ = try nest(nest(first, list), list)
            #expect(try await node.files(repository)["s/s/note"] == "marker")
            #expect(try await node.files(repository, "", ["git.keepgitdir": "true"])["s/s/note"] == "marker")
            _ = try nest(nest(first, list + "[submodule \"unused\"]\n\tpath = a\\tb\n"), list)
            let error = await #expect(throws: GitError.self) { try await node.files(repository) }
            #expect(error?.description.contains("control characters") == true)
        }
    }

    @Test func `a submodule with a local path is refused before git looks at it, unless it is unused`() async throws {
        try await Self.with { node, repository in
            let first = try repository.commit([".gitmodules": "[submodule \"s\"]\n\tpath = s\n\turl = /absent\n"])
            #expect(try await node.files(repository)[".gitmodules"] != nil)
            try FileManager.default.createDirectory(
                atPath: repository.directory + "/s", withIntermediateDirectories: false)
            try repository.git("update-index", "--add", "--cacheinfo", "160000,\(first),s")
            let list = "[submodule \"s\"]\n\tpath = s\n\turl = "
            for url in ["/absent", repository.directory, "h:a"] {
                try repository.commit([".gitmodules": list + url + "\n", "h:a": ""])
                let error = await #expect(throws: GitError.self) { try await node.files(repository) }
                #expect(error?.description.contains("is a local path") == true)
            }
            try repository.commit([".gitmodules": list + "/absent\n\tupdate = none\n"])
            #expect(try await node.files(repository)["s"] == "")
        }
    }

    @Test(arguments: [false, true]) func `git logs its commands on request`(logs: Bool) async throws {
        let output = Mutex<[UInt8]>([])
        let program = GitCLI(onOutput: { piece in output.withLock { $0 += piece } }, logsCommands: logs)
        try await program.run(["version"], in: "/", .local("test", try GitRemote("https://h/a")))
        #expect(String(decoding: output.withLock { $0 }, as: UTF8.self) == (logs ? "+ git version\n" : ""))
    }

    @Test func `git runs with its memory limit`() async throws {
        var program = GitCLI()
        program.memory = { SupervisedProgram.MemoryLimit(bytes: 32 << 20) }
        let work = GitCLI.Work.local("test", try GitRemote("https://h/a"))
        let output = try await program.runTool(["/bin/sh", "-c", "ulimit -d"], in: "/", work)
        #expect(String(decoding: output, as: UTF8.self) == "32768\n")
    }

    @Test func `a pinned commit is checked out although HEAD is unborn`() async throws {
        try await Self.with { node, repository in
            let commit = try repository.commit(["note": "text"])
            try repository.git("symbolic-ref", "HEAD", "refs/heads/unborn")
            #expect(try await node.files(repository, "#" + commit)["note"] == "text")
        }
    }

    @Test func `a server that lists no refs proves no access to a commit`() async throws {
        try await Self.with { node, repository in
            try repository.publish()
            let request = try GitRequest(
                identifier: repository.identifier + "#" + RequestTests.commit,
                attributes: ["git.fullurl": repository.url])
            let error = await #expect(throws: GitError.self) {
                try await node.source.resolve(request, context: OperationContext(session: Session()))
            }
            #expect(error?.description.contains("does not contain ref") == true)
        }
    }

    @Test func `a server that lists no refs proves no access to a submodule`() async throws {
        try await Self.with { node, repository in
            let parent = CommitLocation(remote: try GitRemote("https://parent.invalid/a"), object: RequestTests.commit)
            let submodule = CommitLocation(remote: try GitRemote(repository.url), object: RequestTests.commit)
            let check = SubmoduleAccessCheck(program: GitCLI(), scratch: node.directory, cache: SubmoduleCache())
            _ = try await check.cache.load(parent) { [submodule] }
            _ = try await check.cache.load(submodule) { [] }
            try repository.publish()
            #expect(try await check.run(on: parent) == .unknown)
            try repository.commit(["note": "marker"])
            #expect(try await check.run(on: parent) == .readable)
        }
    }

    @Test func `a blob that is not a bundle is not passed to git`() async throws {
        try await Self.with { node, repository in
            let digest = String(repeating: "b", count: 64)
            try Data("marker\n".utf8).write(to: URL(fileURLWithPath: node.directory + "/" + digest))
            let attributes = [
                "git.bundle": "oci-layout+blob://a@sha256:" + digest, "git.checksum": RequestTests.commit,
            ]
            let error = await #expect(throws: GitError.self) { try await node.files(repository, "", attributes) }
            #expect(error?.description.contains("it is not a bundle") == true)
        }
    }

    @Test func `a bundle contains the ref and can replace the remote`() async throws {
        try await Self.with { node, repository in
            let commit = try repository.commit(["note": "text"])
            let request = try GitRequest(
                identifier: repository.identifier + "#main",
                attributes: ["git.fullurl": repository.url, "git.checkoutbundle": "true"])
            let context = OperationContext(session: Session())
            let revision = try await node.source.resolve(request, context: context)
            let view = try node.snapshots.view(
                of: try await node.source.tree(request, revision, context: context), chargedTo: nil)
            defer { view.release() }
            let digest = String(repeating: "b", count: 64)
            try FileManager.default.copyItem(atPath: view.path + "/bundle", toPath: node.directory + "/" + digest)
            let requested = repository.server.requests.count
            let attributes = ["git.bundle": "oci-layout+blob://a@sha256:" + digest, "git.checksum": commit]
            for ref in ["#main", "#" + commit, ""] {
                #expect(try await node.files(repository, ref, attributes) == ["note": "text"])
            }
            #expect(repository.server.requests.count == requested)
        }
    }
}

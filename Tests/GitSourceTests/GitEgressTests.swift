import Foundation
import HTTP
import RegistryFixtures
import Testing

@testable import GitSource

/// Real git and ssh, with a loopback server in the place of the node's own port.
@Suite(.timeLimit(.minutes(2))) struct GitEgressTests {
    @Test(arguments: ["http://localhost:PORT/r", "git://127.1:PORT/r", "ssh://git@localhost:PORT/r", "REDIRECT"])
    func `git cannot connect to a port of the node`(template: String) async throws {
        let node = try await LoopbackHTTPServer.start { _ in .init(404) }
        let port = try #require(UInt16(node.host.split(separator: ":").last ?? ""))
        let server = try await LoopbackHTTPServer.start { request in
            .init(302, headers: [("Location", "http://\(node.host)\(request.target)")])
        }
        let url = template.replacing("PORT", with: "\(port)").replacing("REDIRECT", with: "http://\(server.host)/r")
        let work = GitCLI.Work.query("fetch remote", try GitRemote(url))
        let git = GitCLI(egress: EgressPolicy(ownPorts: [port]))
        let error = await #expect(throws: GitError.self) {
            _ = try await git.run(["ls-remote", url], in: "/", work)
        }
        #expect(error?.description.contains(":\(port) is blocked") == true)
        #expect(node.requests.isEmpty)
        for server in [server, node] { try await server.stop() }
    }

    @Test func `egress lists apply to the submodules of a bundle`() async throws {
        let directory = NSTemporaryDirectory() + "peerbuild-git-" + UUID().uuidString
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
        defer { try? FileManager.default.removeItem(atPath: directory) }
        var limits = HTTPLimits()
        limits.egressLists.add(allow: [], deny: [])
        let authentication = GitAuthentication(
            request: try GitRequest(identifier: "git://h/a", attributes: [:]), session: nil,
            bundlePath: directory + "/bundle", limits: limits)
        let server = try await LoopbackHTTPServer.start { _ in .init(404) }
        let url = "http://\(server.host)/r"
        let work = GitCLI.Work.query("fetch remote", try GitRemote(url))
        await #expect(throws: GitError.self) {
            _ = try await authentication.use(in: directory) { try await $0.run(["ls-remote", url], in: "/", work) }
        }
        #expect(server.requests.isEmpty)
        try await server.stop()
    }
}

import ArgumentParser
import Client
import Foundation
import Testing

@testable import PeerBuild

@Suite final class ContextTests {
    private let directory = NSTemporaryDirectory() + "peerbuild-contexts-" + UUID().uuidString

    init() async throws {
        for host in ["b", "a"] {
            let tls = NodeConnection.TLS(authority: "/\(host)-ca", certificate: "/\(host)", key: "/key")
            try await ContextStore(environment: ["PEERBUILD_CONTEXT_DIR": directory])
                .save(ClientContext(host: host, addresses: ["tcp://\(host):1", "tcp://\(host):2"], tls: tls))
        }
    }

    deinit { try? FileManager.default.removeItem(atPath: directory) }

    /// Returns the first address, the CA and the certificate.
    private func choice(_ flags: String, _ variables: [String: String] = [:], isLocal: Bool = false) throws -> String {
        let parsed = try ConnectionFlags.parse(flags.split(separator: " ").map(String.init))
        let choice = try (isLocal ? parsed.local : parsed)
            .choice(environment: variables.merging(["PEERBUILD_CONTEXT_DIR": directory]) { $1 })
        let words = [
            choice.isExplicit ? "\(choice.addresses[0])" : "local", choice.tls?.authority, choice.tls?.certificate,
        ]
        return words.compactMap(\.self).joined(separator: " ")
    }

    @Test func `flags override variables, which override the context`() throws {
        #expect(try choice("") == "tcp://a:1 /a-ca /a")
        #expect(try choice("", ["PEERBUILD_CONTEXT": "b", "BUILDKIT_HOST": "tcp://c:1"]) == "tcp://b:1 /b-ca /b")
        #expect(try choice("--context b", ["PEERBUILD_HOST": "tcp://c:1"]) == "tcp://b:1 /b-ca /b")
        #expect(try choice("--context default") == "local")
        let own = ["PEERBUILD_CLIENT_TLSCERT": "/v", "PEERBUILD_CLIENT_TLSKEY": "/key"]
        #expect(try choice("", own) == "tcp://a:1 /a-ca /v")
        #expect(try choice("--tlscert /f --tlskey /key --tlscacert /ca", own) == "tcp://a:1 /ca /f")
        #expect(throws: CommandError.self) { try self.choice("--context ../a") }
    }

    @Test func `only the context's own addresses get its certificate, unless it is named`() throws {
        #expect(try choice("-H tcp://a:2") == "tcp://a:2 /a-ca /a")
        #expect(try choice("-H tcp://a:2,tcp://c:1") == "tcp://a:2")
        #expect(try choice("", ["BUILDKIT_HOST": "tcp://c:1"]) == "tcp://c:1")
        #expect(try choice("-H tcp://c:1 --context b") == "tcp://c:1 /b-ca /b")
    }

    @Test func `a command about this machine ignores the current context`() throws {
        #expect(try choice("", ["PEERBUILD_CONTEXT": "b"], isLocal: true) == "local")
        for variable in ["PEERBUILD_HOST", "BUILDKIT_HOST"] {
            #expect(try choice("", [variable: "tcp://c:1"], isLocal: true) == "local")
            #expect(try choice("--context default", [variable: "tcp://c:1"]) == "local")
        }
        #expect(try choice("--context b", isLocal: true) == "tcp://b:1 /b-ca /b")
    }

    @Test(arguments: [
        ("", "", true), ("", "PEERBUILD_HOST=", true), ("", "PEERBUILD_CONTEXT=default", true),
        ("", "PEERBUILD_HOST=tcp://c:1", false), ("", "BUILDKIT_HOST=unix:///b.sock", false),
        ("", "PEERBUILD_CONTEXT=b", false), ("-H tcp://c:1", "PEERBUILD_HOST=tcp://d:1", true),
        ("--context default", "PEERBUILD_HOST=tcp://c:1", true), ("-H tcp://c:1,tcp://d:1", "", false),
        ("--context b", "", false), ("--context b -H tcp://b:1", "", true),
    ])
    func `a command that stops a node refuses to guess which`(flags: String, variable: String, isClear: Bool) throws {
        let parsed: ConnectionFlags = try ConnectionFlags.parse(flags.split(separator: " ").map(String.init))
        var environment: [String: String] = ["PEERBUILD_CONTEXT_DIR": directory]
        if let (name, value) = variable.wholeMatch(of: /(\w+)=(.*)/).map({ ($0.1, $0.2) }) {
            environment[String(name)] = String(value)
        }
        if isClear {
            try parsed.requireOneNode(environment: environment)
        } else {
            #expect(throws: CommandError.self) { try parsed.requireOneNode(environment: environment) }
        }
    }

    @Test func `a CI job's context is invisible to other jobs of the same user`() async throws {
        let job = ContextStore(environment: ["PEERBUILD_CONTEXT_DIR": directory, "CI_JOB_ID": "1"])
        try await job.save(ClientContext(host: "a", addresses: ["tcp://job:1"]))
        #expect(try choice("", ["CI_JOB_ID": "1"]) == "tcp://job:1")
        for variables in [["CI_JOB_ID": "2"], [:]] { #expect(try choice("", variables) == "tcp://a:1 /a-ca /a") }
    }

    @Test func `a job of an unknown CI system leaves the user's contexts alone`() async throws {
        let job = ContextStore(environment: ["PEERBUILD_CONTEXT_DIR": directory, "CI": "true"])
        try await job.save(ClientContext(host: "a", addresses: ["tcp://job:1"]))
        #expect(try job.read("a")?.addresses == ["tcp://job:1"])
        #expect(try choice("", [:]) == "tcp://a:1 /a-ca /a")
    }

    @Test func `a person's login moves with its directory, and no CI job uses it`() async throws {
        var context = ClientContext(host: "p", addresses: ["tcp://p:1"])
        context.login = .init(url: "https://p")
        try await ContextStore(environment: ["PEERBUILD_CONTEXT_DIR": directory + "/old"])
            .save(context, files: [("cert.pem", "")])
        try FileManager.default.moveItem(atPath: directory + "/old", toPath: directory + "/new")
        let moved = ["PEERBUILD_CONTEXT_DIR": directory + "/new"]
        #expect(try ContextStore(environment: moved).read("p")?.certificate == directory + "/new/p/cert.pem")
        #expect(ContextStore(environment: moved).current == "p")
        #expect(ContextStore(environment: moved.merging(["CI_JOB_ID": "1"]) { $1 }).current == "default")
    }

    @Test func `a login takes a host, a URL or the link of a build`() {
        let texts = [
            "a.example", "tcp://a.example:1234", "a.example:443", "https://a.example/b/#b/x", "http://a.example",
        ]
        #expect(
            texts.map({ try? LoginCommand.baseURL($0) }) == [
                "https://a.example:7980", "https://a.example:7980", "https://a.example:443", "https://a.example/b", nil,
            ])
    }
}

@Suite struct ShortHelpTests {
    @Test(arguments: ShortHelp.shown.keys.sorted())
    func `the short help has exactly its commands or options, and names the long help`(path: String) throws {
        let text = try #require(ShortHelp.text(for: path.split(separator: " ").dropFirst().map(String.init) + ["-h"]))
        let listed = text.split(separator: /OPTIONS:/, maxSplits: 1)[1].matches(of: /\n  (?:-\w, )?([-a-z]+)/)
        #expect(Set(listed.map { String($0.1) }).subtracting(["--help", "--version"]) == ShortHelp.shown[path])
        #expect(text.contains("`\(path) --help-all` shows"))
    }

    @Test func `other command lines are left to the parser`() {
        for arguments in [["build", "--help-all"], ["status"], ["build", "--target", "-h"]] {
            #expect(ShortHelp.text(for: arguments) == nil)
        }
    }
}

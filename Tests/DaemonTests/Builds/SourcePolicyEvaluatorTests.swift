import Foundation
import Interfaces
import LLB
import OCI
import Solver
import SourcePolicies
import SwiftProtobuf
import Synchronization
import Tasks
import Testing

@testable import Coordinator
@testable import NodeFixtures

/// Source policies, with a client that evaluates them in this process.
struct SourcePolicyEvaluatorTests {
    private static let alpine = "docker-image://docker.io/library/alpine:latest"
    private static let busybox = "docker-image://docker.io/library/busybox:latest"

    private static func policy(
        _ rules: [SourcePolicy.Rule] = [], _ decide: DirectorySession.Policy? = nil
    ) -> SourcePolicyEvaluator {
        var request = BuildRequest(reference: "one")
        if !rules.isEmpty { request.sourcePolicies = [.with { $0.rules = rules }] }
        if let decide {
            request.policySession = "judge"
            let session = DirectorySession(id: "judge", directory: "/", policy: decide)
            request.findSession = { $0 == "judge" ? session : nil }
        }
        return SourcePolicyEvaluator(request: request) { query in
            ResolvedSource(source: query.source, digest: Digest.of(Array("x".utf8)), config: [])
        }
    }

    private static func source(_ identifier: String) -> Pb_SourceOp { .with { $0.identifier = identifier } }

    /// A graph that copies from one image to the other.
    private static func definition() throws -> Pb_Definition {
        var builder = DefinitionBuilder()
        let sources = ["docker-image://alpine", busybox].map { name in builder.add(.source(source(name))) }
        let merge = Pb_MergeOp.with { merge in merge.inputs = [0, 1].map { input in .with { $0.input = input } } }
        let target = builder.add(.merge(merge), inputs: sources)
        return try builder.definition(of: target)
    }

    private static func failure<Value>(_ body: () async throws -> Value) async -> BuildError? {
        do {
            _ = try await body()
            return nil
        } catch { return error as? BuildError }
    }

    @Test func `images are checked by their full names, and a build without policies checks nothing`() async throws {
        let short = SourceQuery(Self.source("docker-image://alpine"))
        #expect(try await Self.policy().evaluate(short, []).identifier == "docker-image://alpine")
        let convert = SourcePolicy.Rule(.convert, Self.alpine, replacement: Self.busybox)
        #expect(try await Self.policy([convert]).evaluate(short, []).identifier == Self.busybox)
        let more = SourcePolicy.with { $0.rules = [convert] }
        #expect(try await Self.policy().evaluate(short, [more]).identifier == Self.busybox)
    }

    @Test func `a Git source is checked by its real URL and its normalized subdirectory`() async throws {
        let deny = SourcePolicy.Rule(.deny, "git://h/a.git#main:absolute/path", match: .exact)
        let sources = [
            Self.source("git://h/a.git#main:../absolute/path"),
            Pb_SourceOp.with {
                $0.identifier = "git://innocent/b.git#main:absolute/path"
                $0.attrs = ["git.fullurl": "https://h/a.git"]
            },
        ]
        for source in sources {
            let refusal = await Self.failure { try await Self.policy([deny]).evaluate(SourceQuery(source), []) }
            #expect(refusal?.message.contains("denied by policy") == true)
        }
        let other = SourcePolicy.Rule(.deny, "git://other/*")
        let admitted = try await Self.policy([other]).evaluate(
            SourceQuery(Self.source("git://ssh://git@h/a.git#v1")), [])
        #expect(admitted.identifier == "git://h/a.git#v1" && admitted.attrs == ["git.fullurl": "ssh://git@h/a.git"])
    }

    @Test(arguments: ["git://git.corp:443/x.git", "git://git.corp/x.git", "git://Git.Corp/x.git"])
    func `a rule matches a repository however the rule or the client spells the host`(name: String) async throws {
        // A lowercase rule without the HTTPS port matches all spellings; others match only what the client wrote.
        for rule in Set([name, "git://git.corp/x.git"]) {
            let deny = SourcePolicy.Rule(.deny, rule + "*")
            let refusal = await Self.failure {
                try await Self.policy([deny]).evaluate(SourceQuery(Self.source(name + "#main")), [])
            }
            #expect(refusal?.message.contains("denied by policy") == true)
            let pin = SourcePolicy.Rule(
                .convert, rule + "#main", match: .exact, replacement: rule + "#v1")
            let pinned = try await Self.policy([pin]).evaluate(SourceQuery(Self.source(name + "#main")), [])
            #expect(pinned.identifier == "git://git.corp/x.git#v1")
        }
    }

    @Test func `a source is replaced before it is read, and the replacement is checked too`() async throws {
        let requested = Mutex<[String]>([])
        let policy = Self.policy { source, _ in
            requested.withLock { $0.append(source.identifier) }
            return source.identifier == Self.alpine ? .convert(Self.source("docker-image://debian")) : .allow
        }
        let graph = try await policy.evaluate(try Self.definition(), [])
        #expect(graph.vertices.map(\.name).contains("docker-image://docker.io/library/debian:latest"))
        #expect(!graph.vertices.map(\.name).contains("docker-image://alpine"))
        #expect(
            requested.withLock { $0.sorted() } == [
                Self.alpine, Self.busybox, "docker-image://docker.io/library/debian:latest",
            ])
    }

    @Test func `sources are checked concurrently, and a policy may request their metadata first`() async throws {
        let met = Promise<Void>()
        let policy = Self.policy { source, known in
            guard source.identifier == Self.alpine else {
                try await met.value
                return .allow
            }
            guard let known else { return .needsMetadata(SourceQuery(source)) }
            #expect(known.digest == Digest.of(Array("x".utf8)))
            met.fulfil(())
            return .allow
        }
        #expect(try await policy.evaluate(try Self.definition(), []).vertices.count == 3)
    }

    @Test func `a denial includes both the text that clients match and the policy's message`() async throws {
        let denied = await Self.failure {
            try await Self.policy { _, _ in .deny(action: "DENY", messages: ["too old"]) }.evaluate(
                SourceQuery(Self.source(Self.alpine)), [])
        }
        #expect(denied?.message.contains("source \"\(Self.alpine)\" not allowed by policy: action DENY") == true)
        #expect(denied?.denyMessages == ["too old"])
        let rules = [SourcePolicy.Rule(.deny, "docker-image://*")]
        let inGraph = await Self.failure { try await Self.policy(rules).evaluate(try Self.definition(), []) }
        #expect(inGraph?.message.hasPrefix("error evaluating the source policy: source \"docker-image://") == true)
    }

    @Test func `a policy that never decides, requests another source or disconnects fails the build`() async throws {
        let count = Mutex(0)
        let circle = Self.policy { source, _ in
            count.withLock { $0 += 1 }
            return .convert(source)
        }
        let query = SourceQuery(Self.source(Self.alpine))
        #expect(
            await Self.failure { try await circle.evaluate(query, []) }?.message.contains("too many policy requests")
                == true)
        #expect(count.withLock { $0 } == SourcePolicyEvaluator.requestsMax)
        let curious = Self.policy { _, _ in .needsMetadata(SourceQuery(Self.source(Self.busybox))) }
        #expect(
            await Self.failure { try await curious.evaluate(query, []) }?.message.contains(
                "different source identifier")
                == true)
        var request = BuildRequest(reference: "one")
        request.policySession = "gone"
        let alone = SourcePolicyEvaluator(request: request) { _ in throw CancellationError() }
        #expect(
            await Self.failure { try await alone.evaluate(query, []) }?.message.contains("no active session for gone")
                == true)
    }

    /// The session may add a token to a URL, and no cache key contains its decisions.
    @Test(arguments: [false, true])
    func `a step whose requests a policy session judges is secret`(hasSession: Bool) {
        let rules: [SourcePolicy.Rule] = [.with { $0.action = .allow }]
        let policy = hasSession ? Self.policy(rules) { _, _ in .allow } : Self.policy(rules)
        #expect(Pb_Op.with { $0.exec.proxyNetwork = policy.proxyNetwork }.usesSecrets == hasSession)
    }
}

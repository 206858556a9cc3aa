import ClusterModel
import Foundation
import Interfaces
import SeedFixtures
import Testing

/// Compares the files and the SSH agent that stock buildx and `peerbuild build` give a node.
@Suite(.enabled(if: ClientSandbox.isAvailable, "it needs buildx and peerbuild"), .timeLimit(.minutes(8)))
struct SessionParityTests {
    private static let directories = ["a", "b", "ab", "a.d", ".c", "é"]
    private static let files = ["x", "xy", "a.pem", "b.pem", ".pem", "x.go", "[x]", "a b", "*"]
    private static let wildcards = [
        "*", "**", "**", "?", "*.pem", "**.pem", "a*", "a**", "*b", "x?", "[ab]", "[^a]*", "[a-c].p?m", "\\*", "\\[x]",
        "**b", "*.*", ".*", "a**m",
    ]

    private static func pattern(_ random: inout SplitMix64) -> String {
        let parts = (0...random.below(3)).map { _ in
            let names = random.element(of: [directories, files, wildcards, wildcards])
            return random.element(of: names)
        }
        // By a bug in fsutil's pruning, buildx does not look into the directories that `a/*/**` matches.
        let kept = parts.suffix(2) == ["*", "**"] ? parts.dropLast() : parts[...]
        return (random.below(4) == 0 ? "!" : "") + kept.joined(separator: "/")
    }

    /// Whether a pattern follows an exception to an earlier one; buildx may then list excluded files, without content.
    private static func excludesAgain(_ patterns: [String]) -> Bool {
        patterns.drop { $0.hasPrefix("!") }.drop { !$0.hasPrefix("!") }.contains { !$0.hasPrefix("!") }
    }

    @Test(arguments: withCommitSeeds([0, 176_042_187]))
    func `random patterns select the same paths of a random tree`(seed: UInt64) async throws {
        var random = SplitMix64(seed: seed)
        let paths = (0..<60).map { _ in
            let parents = (0..<random.below(4)).map { _ in random.element(of: Self.directories) }
            return (parents + [random.element(of: Self.files)]).joined(separator: "/")
        }
        let requests = (0..<60).map { _ in
            DirectoryRequest(
                name: "context",
                includePatterns: random.below(3) > 0 ? [] : (0...random.below(2)).map { _ in Self.pattern(&random) },
                excludePatterns: (0..<random.below(5)).map { _ in Self.pattern(&random) })
        }
        try await ClientSandbox.with { build, _, _ in
            var facts: Set<String> = []
            for request in requests {
                let sink = MemorySink()
                try await #require(build.session).receiveDirectory(request, into: sink) { _ in }
                let selected =
                    Self.excludesAgain(request.excludePatterns) || Self.excludesAgain(request.includePatterns)
                    ? sink.files.filter { !$0.value.isEmpty }.map(\.key) : sink.paths
                facts.formUnion(selected.map { "\(request.includePatterns) \(request.excludePatterns): \($0)" })
            }
            return facts
        } _: { sandbox in
            for file in paths.map({ URL(filePath: "\(sandbox.directory)/tree/\($0)") }) {
                try FileManager.default.createDirectory(
                    at: file.deletingLastPathComponent(), withIntermediateDirectories: true)
                try Data("x".utf8).write(to: file)
            }
            let selected = try await sandbox.compare("BUILD -f Dockerfile tree")
            #expect(selected.count > requests.count)
        }
    }

    @Test func `a step can list the keys of an SSH agent, but not remove them`() async throws {
        let (list, removeAll, failure): (UInt8, UInt8, UInt8) = (11, 19, 5)
        try await ClientSandbox.with { build, _, _ in
            let agent = try await #require(build.session).connectSSHAgent("default")
            defer { agent.close() }
            // The second request arrives in two parts.
            try await agent.write([0, 0, 0, 1, removeAll, 0, 0])
            try await agent.write([0, 1, list])
            var answers: [UInt8] = []
            while answers.count < 14, let bytes = try await agent.read() { answers += bytes }
            return [
                "refused \(answers.starts(with: [0, 0, 0, 1, failure]))", "keys \(answers.dropFirst(13).first ?? 0)",
            ]
        } _: { sandbox in
            try await sandbox.run("ssh-keygen -q -t ed25519 -N '' -f key")
            let facts = try await sandbox.compare("ssh-agent sh -c 'ssh-add key; BUILD --ssh default .'")
            #expect(facts == ["refused true", "keys 1"])
        }
    }
}

extension SplitMix64 {
    fileprivate mutating func below(_ end: Int) -> Int { Int(next() % UInt64(end)) }

    fileprivate mutating func element<Element>(of elements: [Element]) -> Element { elements[below(elements.count)] }
}

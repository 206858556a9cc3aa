import CacheMiss
import LLB
import OCI
import SwiftProtobuf
import Testing
import Transfer

/// Tests file listings and build comparison.
///
/// `EndToEnd.Why` covers real Dockerfiles.
struct BuildComparisonTests {
    /// Builds a listing.
    ///
    /// A trailing slash marks a directory, and `=NUMBER` sets a file's content.
    private static func listing(
        _ paths: String, _ selector: ContentSelection = ContentSelection(path: "/", followsSymlinks: false),
        bytesMax: Int = 1 << 20
    ) throws -> ContentListing {
        let entries = paths.split(separator: " ").map { word -> LayerEntry in
            guard !word.hasSuffix("/") else {
                return LayerEntry(path: Array(word.dropLast().utf8), mode: 0o755, kind: .directory(isOpaque: false))
            }
            let content = ChunkedContent(whole: Digest.of(word.utf8))
            return LayerEntry(
                path: Array(word.prefix { $0 != "=" }.utf8), mode: 0o644, kind: .file(size: 1, content: content))
        }
        let tree = MergedTree(layers: [try LayerManifest(entries: entries)])
        return try #require(ContentListing(of: tree, [selector], bytesMax: bytesMax))
    }

    private static func changes(
        _ old: String, _ new: String,
        _ selector: ContentSelection = ContentSelection(path: "/", followsSymlinks: false), bytesMax: Int = 1 << 20
    ) throws -> String {
        let earlier = try listing(old, selector, bytesMax: bytesMax)
        return try listing(new, selector, bytesMax: bytesMax).changes(since: earlier)
            .map { "\($0.path) \($0.text)" }.joined(separator: "; ")
    }

    @Test(arguments: ["d/\u{301}a", "d/\u{301}*"])
    func `a selection includes a name that starts with a combining mark`(path: String) throws {
        let selection = ContentSelection(path: path, allowsWildcards: true, followsSymlinks: false)
        #expect(try Self.changes("d/ d/\u{301}a=1", "d/ d/\u{301}a=2", selection) == "d/\u{301}a changed")
    }

    @Test func `listings name the files that a step reads, or only the directory if it has too many`() throws {
        let sources = ContentSelection(path: "/", followsSymlinks: false, includePatterns: ["**/*.c"])
        let cases: [(String, String)] = [
            (try Self.changes("a d/ d/x=1", "b d/ d/x=2"), "a was removed; b was added; d/x changed"),
            (try Self.changes("a", "a d/ d/x d/y"), "d/ was added"),
            (try Self.changes("a", "a/ a/x"), "a/ became a directory"),
            (
                try Self.changes("a=1 d/ d/x=1", "a=2 d/ d/x=2", ContentSelection(path: "/d", followsSymlinks: false)),
                "d/x changed"
            ),
            (
                try Self.changes(
                    "a.c b=1", "a.c b=2 c.c",
                    ContentSelection(path: "*.c", allowsWildcards: true, followsSymlinks: false)),
                "c.c was added"
            ),
            (try Self.changes("a.c b=1", "a.c b=2 d/ d/x.c e/ e/y", sources), "d/x.c was added"),
            (
                try Self.changes("a=1 d/ d/x=1 d/y d/z", "a=2 d/ d/x=2 d/y d/z", bytesMax: 100),
                "a changed; d/ changed (too many files to list)"
            ),
            // The directory is listed in one build and exceeds the limit in the other.
            (
                try Self.changes("d/ d/x", "d/ d/x d/y d/z", bytesMax: 70),
                "d/ changed (too many files to list)"
            ),
        ]
        for (found, expected) in cases { #expect(found == expected) }
    }

    /// Returns a record of sequential commands, each with a key that covers all commands up to it.
    private static func chain(_ commands: [String], token: String = "") -> BuildInputs {
        var inputs = BuildInputs()
        var key = Digest.of(token.utf8)
        for (index, command) in commands.enumerated() {
            var (operation, metadata) = (Pb_Op(), Pb_OpMetadata())
            operation.exec.meta.args = [command]
            operation.exec.meta.env = ["TOKEN=\(token)"]
            metadata.description_p["llb.customname"] = "[\(index + 1)/\(commands.count)] RUN \(command)"
            key = Digest.of(key.bytes + command.utf8)
            var step = StepRecord(
                Vertex(digest: key, bytes: [], operation: operation, inputs: [], metadata: metadata),
                operation: Digest.of((command + token).utf8), inputs: index == 0 ? [] : [.init(step: index - 1)]
            ) { $0 }
            (step.key, step.outcome) = (StepRecord.fingerprint(key), .ran)
            inputs.steps.append(step)
        }
        return inputs
    }

    private static func reasons(_ old: BuildInputs, _ new: BuildInputs) -> [String] {
        BuildComparison(
            .init(reference: "new", inputs: new, arguments: [:]),
            earlier: [.init(reference: "old", inputs: old, arguments: [:])]
        ).reasons(ofStep: new.steps.count - 1).reasons.map { "\($0.origin): \($0.text)" }
    }

    @Test func `the first change is found through the longest chain, and the number of reasons is limited`() {
        let commands = (0..<BuildInputs.stepsMax).map { "step \($0)" }
        #expect(
            Self.reasons(Self.chain(commands, token: "a"), Self.chain(commands, token: "b"))
                == ["[1/5000] RUN step 0: the variable TOKEN changed"])
        let many = Self.reasons(Self.chain(Array(commands[..<30])), Self.chain(Array(commands[30..<60])))
        #expect(many.count == BuildComparison.reasonsMax + 1 && many.last == ": and 10 more")
    }

    @Test func `a record omits variable values, round-trips, and tolerates corrupt input`() throws {
        var inputs = Self.chain(["a", "b"], token: "hunter2")
        inputs.listings = [try Self.listing("a d/ d/x")]
        let bytes = inputs.encoded
        #expect(!String(decoding: bytes, as: UTF8.self).contains("hunter2"))
        #expect(BuildInputs(decoding: bytes) == inputs)
        for position in bytes.indices {
            var flipped = bytes
            flipped[position] ^= 3
            for damaged in [flipped, Array(bytes[..<position])].compactMap(BuildInputs.init(decoding:)) {
                if !damaged.steps.isEmpty { _ = Self.reasons(inputs, damaged) }
                _ = damaged.listings.first?.changes(since: inputs.listings[0])
            }
        }
    }

    @Test func `builds of one project are similar, and the same target outranks the same directory`() {
        func likeness(_ commands: [String], target: String = "", directory: String = "") -> BuildFingerprint {
            BuildFingerprint(Self.chain(commands), options: ["target": target], image: "", directory: directory)
        }
        let own = likeness(["a", "b", "c"], directory: "here")
        let others = [
            likeness(["a", "b", "x"], directory: "here"), likeness(["a", "b", "c"]),
            likeness(["a", "b", "c"], target: "test", directory: "here"), likeness(["x", "y", "z"]),
        ]
        #expect(others.map { BuildFingerprint(words: $0.words).flatMap(own.rank) } == [13, 12, 9, nil])
    }
}

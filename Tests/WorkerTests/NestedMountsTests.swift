import ClusterModel
import Files
import Foundation
import Isolation
import LLB
import Testing

@testable import Worker

@Suite(.timeLimit(.minutes(1))) struct NestedMountsTests {
    private static func mounts(_ destinations: [String], source: String = "s") -> [OCIRuntimeSpec.Mount] {
        destinations.map { .init(destination: $0, type: "bind", source: source, options: []) }
    }

    @Test func `the runtime gets no destination inside a cache mount`() {
        var mounts = Self.mounts(["/a", "/b", "/c", "/c", "/ab", "/a/x", "/b/x", "/c/x", "/a/x/y"])
        _ = NestedMounts(takingFrom: &mounts, caches: [0, 2, 5, 6], bundle: "bundle")
        #expect(mounts.map(\.destination) == ["/a", "/b", "/c", "/c", "/ab", "/b/x", "/c/x"])
        #expect(mounts.map(\.source) == ["bundle/cache-0", "s", "s", "s", "s", "s", "s"])
    }

    @Test func `a link that appears after the check redirects no mount`() throws {
        let files = FileManager.default
        let top = files.temporaryDirectory.path + "/peerbuild-nested-" + UUID().uuidString
        try files.createDirectory(atPath: top + "/cache/other", withIntermediateDirectories: true)
        defer { try? files.removeItem(atPath: top) }
        var mounts = Self.mounts(["/m", "/m/x"], source: top + "/cache")
        let nested = NestedMounts(takingFrom: &mounts, caches: [0], bundle: top)
        try files.createSymbolicLink(atPath: top + "/cache/x", withDestinationPath: "other")
        #expect(throws: SystemError("mount", "/m/x", code: ELOOP)) { try DisposableThread.run { try nested.attach() } }
    }

    @Test(.timeLimit(.minutes(2))) func `a step keeps a mount inside a cache mount when another step ends`()
        async throws
    {
        try await StepFixture.with { fixture in
            let files = try fixture.files(["f": "kept"])
            @Sendable func run(_ script: String, isNested: Bool) async throws -> String {
                try await fixture.run(script, inputs: [files]) {
                    $0.mounts.append(made(StepFixture.mount("/m", .cache)) { $0.cacheOpt.id = "shared" })
                    if isNested { $0.mounts.append(StepFixture.mount("/m/in", input: 1)) }
                }.output
            }
            @Sendable func wait(_ name: String) -> String { "until [ -e /m/\(name) ]; do sleep 0.05; done;" }
            async let first = run(wait("started"), isNested: true)
            _ = try await run(wait("in"), isNested: false)
            async let second = run("touch /m/started; \(wait("ended")) cat /m/in/f", isNested: true)
            _ = try await first
            _ = try await run("touch /m/ended", isNested: false)
            #expect(try await second == "kept")
        }
    }

    @Test func `steps create the same mount points and working directories at once`() async throws {
        let top = FileManager.default.temporaryDirectory.path + "/peerbuild-stubs-" + UUID().uuidString
        try FileManager.default.createDirectory(atPath: top, withIntermediateDirectories: true)
        defer { try? FileManager.default.removeItem(atPath: top) }
        try await withThrowingDiscardingTaskGroup { group in
            for _ in 0..<4 {
                group.addTask {
                    let tree = try RootedTree(top)
                    var stubs = MountStubs()
                    for number in 0..<300 {
                        try stubs.add(
                            "/\(number)/f", isDirectory: false, in: tree, isShared: true, removesParents: true)
                        try tree.makeDirectories("/\(number)/a/b", mode: 0o755, owner: nil)
                    }
                }
            }
        }
        #expect(try FileManager.default.subpathsOfDirectory(atPath: top).count == 4 * 300)
    }

    @Test(arguments: ["", "shop"]) func `mounts inside a cache mount work alike in every scope`(
        path: String
    )
        async throws
    {
        let scope = try #require(CacheScope(path))
        func cache(_ destination: String, _ id: String) -> Pb_Mount {
            made(StepFixture.mount(destination, .cache)) { $0.cacheOpt.id = id }
        }
        try await StepFixture.with { fixture in
            let script = """
                cat /m/secret /m/in/files/f; echo 3 > /m/in/kept; echo 4 > /m/tmp/lost
                touch /m/secret 2>/dev/null || touch /m/in/files/f 2>/dev/null || echo read-only
                """
            let run = try await fixture.run(
                script, inputs: [try fixture.files(["f": "2"])], session: SecretSession(["s": "1"]), scope: scope
            ) {
                $0.mounts += [
                    cache("/m", "outer"), cache("/m/in", "inner"), StepFixture.mount("/m/tmp", .tmpfs),
                    made(StepFixture.mount("/m/in/files", input: 1)) { $0.readonly = true },
                    made(StepFixture.mount("/m/secret", .secret)) {
                        ($0.secretOpt.id, $0.secretOpt.mode) = ("s", 0o400)
                    },
                ]
            }
            #expect(run.output == "12read-only\n")
            let later = try await fixture.run("ls /outer /outer/tmp; cat /outer/secret /inner/kept", scope: scope) {
                $0.mounts += [cache("/outer", "outer"), cache("/inner", "inner")]
            }
            // As with buildkitd 0.32, the empty mount points stay.
            #expect(later.output == "/outer:\nin\nsecret\ntmp\n\n/outer/tmp:\n3\n")
        }
    }
}

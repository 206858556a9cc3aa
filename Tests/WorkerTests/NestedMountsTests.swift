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
            let later = try await fixture.run("ls /outer; cat /inner/*", scope: scope) {
                $0.mounts += [cache("/outer", "outer"), cache("/inner", "inner")]
            }
            #expect(later.output == "3\n")
        }
    }
}

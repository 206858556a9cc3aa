import ClusterModel
import Foundation
import LLB
import Snapshots
import Testing

@testable import Worker

/// Compares the sandbox of steps with that of buildkitd, by what `Tests/System/Sandbox/probe.c` lists in both.
@Suite struct SandboxTests {
    private static let directory = URL(filePath: #filePath).deletingLastPathComponent().path + "/../System/Sandbox"

    /// What PeerBuild allows although buildkitd does not, with the reason.
    private static let exceptions: [String: String] = [:]

    /// Splits the probe's output into items such as "denied x86 call: mount".
    private static func items(_ output: String) -> Set<String> {
        var items: Set<String> = []
        for line in output.split(separator: "\n") where !line.hasPrefix("#") {
            let parts = line.split(separator: ":")
            items.formUnion(parts.dropFirst().flatMap { $0.split(separator: " ") }.map { "\(parts[0]): \($0)" })
        }
        return items
    }

    #if arch(x86_64)
    @Test(arguments: ["team", "guest-1"])
    func `a step may do nothing that buildkitd denies`(scope: String) async throws {
        let upstream = Self.items(try String(contentsOfFile: Self.directory + "/buildkitd.txt", encoding: .utf8))
        let scope = try #require(CacheScope(scope))
        let own = try await StepFixture.with { fixture in
            let work = try fixture.snapshots.prepare(over: .scratch, chargedTo: nil)
            let options = ["-static", "-o", work.path + "/probe", Self.directory + "/probe.c", "-lseccomp"]
            try Process.run(URL(filePath: "/usr/bin/gcc"), arguments: options).waitUntilExit()
            let program = LayerChain([try #require(try fixture.snapshots.commit(work))])
            let run = try await fixture.run("/mnt/probe", inputs: [program], scope: scope) {
                $0.mounts.append(StepFixture.mount("/mnt", input: 1))
            }
            return Self.items(run.output)
        }
        var weaker = own.subtracting(upstream).filter { $0.hasPrefix("allowed") }
        for item in upstream.subtracting(own) where item.hasPrefix("denied") {
            // A path that this kernel does not have needs no protection.
            let path = String(item.drop { $0 != "/" })
            if path.isEmpty || access(path, F_OK) == 0 { weaker.insert(item) }
        }
        #expect(weaker.sorted() == Self.exceptions.keys.sorted())
        // A call that only PeerBuild denies could fail a build that Docker passes.
        let stricter = own.subtracting(upstream).filter { $0.hasPrefix("denied x86_64 call") }
        #expect(stricter.isEmpty)
    }
    #endif

    /// acl 2.4.0 falls back from `getxattrat` (464) only on ENOSYS (`libmisc/getxattrat_compat.c`).
    @Test func `a call that is newer than the filter does not exist, and a forbidden one is not permitted`()
        async throws
    {
        let source = """
            #include <errno.h>
            #include <stdio.h>
            #include <unistd.h>
            int main(void) {
                long calls[] = {457, 462, 464, 511, 548, 2000, 425, 430};
                for (int n = 0; n < 8; n++)
                    if (syscall(calls[n], -1L, 0L, -1L, 0L, 0L, 0L) < 0 && errno == EPERM) printf("%ld ", calls[n]);
            }
            """
        let refused = try await StepFixture.with { fixture in
            let work = try fixture.snapshots.prepare(over: .scratch, chargedTo: nil)
            try source.write(toFile: work.path + "/calls.c", atomically: false, encoding: .utf8)
            let options = ["-static", "-o", work.path + "/calls", work.path + "/calls.c"]
            try Process.run(URL(filePath: "/usr/bin/gcc"), arguments: options).waitUntilExit()
            let program = LayerChain([try #require(try fixture.snapshots.commit(work))])
            return try await fixture.run("/mnt/calls", inputs: [program]) {
                $0.mounts.append(StepFixture.mount("/mnt", input: 1))
            }.output
        }
        // These are `io_uring_setup` and `fsopen`.
        #expect(refused == "425 430 ")
    }

    /// Every C library calls `set_tls` at its start, and moby/profiles 0.2.3 allows these on arm64.
    @Test func `the system calls of 32-bit ARM programs are allowed`() {
        let allowed = Set(SeccompProfile.untrusted.rules.filter { $0.action == .allow }.flatMap(\.calls))
        #expect(allowed.isSuperset(of: ["set_tls", "cacheflush", "arm_fadvise64_64", "arm_sync_file_range"]))
        #expect(SeccompFilter.encodedProgram(of: .untrusted) != nil)
    }
}

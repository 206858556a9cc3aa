internal import ClusterModel
internal import Foundation
internal import LLB
internal import Interfaces
internal import Testing
internal import Worker

/// Mounts and rights that steps ask for, in real containers.
@Suite(.serialized) struct StepMountTests {
    private static func cache(
        _ destination: String, _ id: String, _ sharing: Pb_CacheSharingOpt = .locked, input: Int64 = -1
    ) -> Pb_Mount {
        var mount = StepFixture.mount(destination, .cache, input: input)
        mount.cacheOpt.id = id
        mount.cacheOpt.sharing = sharing
        return mount
    }

    @Test(.timeLimit(.minutes(1)), arguments: [Pb_CacheSharingOpt.locked, .private, .shared])
    func `A step that mounts one volume twice sees one directory`(_ sharing: Pb_CacheSharingOpt) async throws {
        try await StepFixture.with { fixture in
            let run = try await fixture.run("echo one > /m1/f; cat /m2/f") {
                $0.mounts += [Self.cache("/m1", "a", sharing), Self.cache("/m2", "a")]
            }
            #expect(run.output == "one\n")
        }
    }

    @Test(.timeLimit(.minutes(1)))
    func `Steps that lock the same volumes in other orders do not wait for each other for ever`() async throws {
        try await StepFixture.with { fixture in
            let image = try fixture.files(["seed": "x"])
            // The same name with other initial content is another volume.
            let mounts = [Self.cache("/a", "a"), Self.cache("/b", "b"), Self.cache("/c", "a", input: 1)]
            try await withThrowingTaskGroup(of: Void.self) { group in
                for turn in 0..<9 {
                    group.addTask {
                        let run = try await fixture.run(
                            "ls /a /b; touch /a/busy /b/busy; cat /c/seed; rm /a/busy /b/busy", inputs: [image]
                        ) { $0.mounts += mounts[(turn % 3)...] + mounts[..<(turn % 3)] }
                        #expect(!run.output.contains("busy"))
                    }
                }
                try await group.waitForAll()
            }
        }
    }

    @Test func `Without the cache a volume begins empty, once a build, and stays`() async throws {
        try await StepFixture.with { fixture in
            func touch(_ file: String, withoutCacheIn build: String? = nil) async throws -> String {
                try await fixture.run("touch /m/\(file); ls /m", buildWithoutCache: build) {
                    $0.mounts.append(Self.cache("/m", "a", .shared))
                }.output.replacing("\n", with: " ")
            }
            var seen = [try await touch("a")]
            for (file, build) in [("b", "1"), ("c", "1"), ("d", nil), ("e", "2"), ("f", "1")] {
                seen.append(try await touch(file, withoutCacheIn: build))
            }
            #expect(seen == ["a ", "b ", "b c ", "b c d ", "e ", "e f "])
        }
    }

    @Test func `A volume that is in use when a build begins it anew stays whole for its users`() async throws {
        try await StepFixture.with { fixture in
            let started = OutputCollector()
            try await withThrowingTaskGroup(of: Void.self) { group in
                group.addTask {
                    let op = StepFixture.step(
                        "touch /m/old; echo started; while [ ! -e /gate/open ]; do sleep 0.05; done; ls /m"
                    ) {
                        $0.mounts += [Self.cache("/m", "a"), Self.cache("/gate", "gate", .shared)]
                    }
                    _ = try await fixture.executor.execute(
                        op, platform: nil, resources: nil, inputs: [fixture.base],
                        context: OperationContext(log: { started.add($0, $1) }))
                }
                try await waitUntil { started.text.contains("started") }
                // LOCKED, and does not wait: what it gets is another directory.
                let run = try await fixture.run("ls /m; touch /m/new", buildWithoutCache: "1") {
                    $0.mounts.append(Self.cache("/m", "a"))
                }
                #expect(run.output == "")
                _ = try await fixture.run("touch /gate/open") { $0.mounts.append(Self.cache("/gate", "gate", .shared)) }
                try await group.waitForAll()
            }
            #expect(started.text == "started\nold\n")
            let left = try FileManager.default.contentsOfDirectory(atPath: fixture.root + "/cache-mounts")
            #expect(left.count == 2, "\(left)")
        }
    }

    private func waitUntil(_ condition: () -> Bool) async throws {
        while !condition() { try await Task.sleep(for: .milliseconds(20)) }
    }

    @Test func `Steps that share a new volume fill it once`() async throws {
        try await StepFixture.with { fixture in
            let names = (0..<200).map { "dir\($0)/file" }
            let image = try fixture.files(Dictionary(uniqueKeysWithValues: names.map { ($0, "x") }))
            try await withThrowingTaskGroup(of: Void.self) { group in
                for _ in 0..<4 {
                    group.addTask {
                        let run = try await fixture.run("ls /m | grep -c dir", inputs: [image]) {
                            $0.mounts.append(Self.cache("/m", "a", .shared, input: 1))
                        }
                        #expect(run.output == "200\n")
                    }
                }
                try await group.waitForAll()
            }
        }
    }

    @Test(arguments: [(UInt32(0o700), true), (0o555, true), (0o400, false)])
    func `A secret can be run when its mode says so`(_ mode: UInt32, runs: Bool) async throws {
        try await StepFixture.with { fixture in
            let session = SecretSession(["tool": "#!/bin/sh\necho ran\n"])
            let run = try await fixture.run("/run/tool || true", session: session) {
                var mount = StepFixture.mount("/run/tool", .secret)
                mount.secretOpt.id = "tool"
                mount.secretOpt.mode = mode
                $0.mounts.append(mount)
            }
            #expect(run.output.contains("ran\n") == runs)
        }
    }

    @Test(arguments: ["rel", "./rel/", "../root/rel", "/root/rel", "/root/x/../rel"])
    func `A relative mount is below the working directory`(_ target: String) async throws {
        try await StepFixture.with { fixture in
            let run = try await fixture.run("echo made > /root/rel/file") {
                $0.meta.cwd = "/root"
                $0.mounts.append(StepFixture.mount(target, output: 1))
            }
            #expect(try fixture.read("file", in: run.results[1]) == "made\n")
        }
    }

    @Test func `A privileged step has the machine's devices, others have not`() async throws {
        let script = "ls /dev/fuse /dev/loop-control /dev/null; echo x > /dev/null && echo written"
        try await StepFixture.with { fixture in
            let privileged = try await fixture.run(script, entitlements: ["security.insecure"]) {
                $0.security = .insecure
            }
            let there = ["/dev/fuse", "/dev/loop-control"].filter(FileManager.default.fileExists(atPath:))
            #expect(privileged.output.split(separator: "\n").filter { $0.hasPrefix("/dev/") }.count == there.count + 1)
            let plain = try await fixture.run(script)
            #expect(plain.output.contains("No such file"))
            for run in [privileged, plain] { #expect(run.output.contains("written")) }
        }
    }

    @Test func `What a step asks for and this node does not know is refused`() async throws {
        let refusals: [(text: String, change: (inout Pb_ExecOp) -> Void)] = [
            ("invalid security mode 2", { $0.security = .UNRECOGNIZED(2) }),
            ("invalid network mode 7", { $0.network = .UNRECOGNIZED(7) }),
            ("mount /m: invalid cache sharing 5", { $0.mounts.append(Self.cache("/m", "a", .UNRECOGNIZED(5))) }),
            (
                "required device \"vendor.example/gpu=0\" is not registered",
                { $0.cdiDevices = [made(Pb_CDIDevice()) { $0.name = "vendor.example/gpu=0" }] }
            ),
        ]
        try await StepFixture.with { fixture in
            for (text, change) in refusals {
                let error = await #expect(throws: OperationError.self) {
                    _ = try await fixture.run("true", entitlements: ["security.insecure", "network.host"], change)
                }
                #expect(error?.description.hasPrefix(text) == true, "\(error?.description ?? "")")
            }
        }
    }
}

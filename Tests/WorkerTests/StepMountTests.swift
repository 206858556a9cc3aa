internal import ClusterModel
internal import Foundation
internal import Interfaces
internal import LLB
internal import Testing
internal import Worker

/// The mounts and privileges of steps, in real containers.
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
    func `a step that mounts one cache twice sees one directory`(_ sharing: Pb_CacheSharingOpt) async throws {
        try await StepFixture.with { fixture in
            let run = try await fixture.run("echo one > /m1/f; cat /m2/f") {
                $0.mounts += [Self.cache("/m1", "a", sharing), Self.cache("/m2", "a")]
            }
            #expect(run.output == "one\n")
        }
    }

    @Test(.timeLimit(.minutes(1))) func `a step creates nothing in the layer of a read-only mount`() async throws {
        try await StepFixture.with { fixture in
            let image = try fixture.files(["file": "x"])
            var mount = StepFixture.mount("/m", .bind, input: 1)
            mount.readonly = true
            _ = try? await fixture.run("true", inputs: [image]) {
                $0.mounts.append(mount)
                $0.meta.cwd = "/m/marker"
            }
            #expect(try await fixture.run("ls /m", inputs: [image]) { $0.mounts.append(mount) }.output == "file\n")
        }
    }

    @Test(.timeLimit(.minutes(1))) func `a root file system whose dev is not a directory is refused`() async throws {
        try await StepFixture.with { fixture in
            let image = try fixture.files(["dev": "marker"])
            let error = await #expect(throws: OperationError.self) {
                _ = try await fixture.run("true", inputs: [image]) { $0.mounts[0].input = 1 }
            }
            #expect(error?.description.contains("/dev of the step's root") == true)
        }
    }

    @Test(arguments: [(UInt32(0o700), true), (0o555, true), (0o400, false)])
    func `a secret is executable if its mode allows it`(_ mode: UInt32, runs: Bool) async throws {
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
    func `a relative mount is below the working directory`(_ target: String) async throws {
        try await StepFixture.with { fixture in
            let run = try await fixture.run("echo made > /root/rel/file") {
                $0.meta.cwd = "/root"
                $0.mounts.append(StepFixture.mount(target, output: 1))
            }
            #expect(try fixture.read("file", in: run.results[1]) == "made\n")
        }
    }

    @Test func `only a privileged step has the host's devices`() async throws {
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

    @Test func `a step with an unknown mode or device is rejected`() async throws {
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

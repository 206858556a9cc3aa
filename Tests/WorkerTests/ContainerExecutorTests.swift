internal import ClusterModel
internal import Foundation
internal import Interfaces
internal import LLB
internal import Snapshots
internal import Testing
internal import Worker

@Suite(.serialized) struct ContainerExecutorTests {
    @Test func `a step's output and files are captured without mount stubs`() async throws {
        try await StepFixture.with { fixture in
            let run = try await fixture.run("echo out; echo err >&2; echo x > /made; cat /etc/hosts") {
                $0.meta.extraHosts = [
                    made(Pb_HostIP()) {
                        $0.host = "registry.example"; $0.ip = "192.0.2.7"
                    }
                ]
            }
            #expect(run.output.contains("out\n") && run.output.contains("err\n"))
            #expect(run.output.contains("192.0.2.7\tregistry.example"))
            #expect(try fixture.changes(run) == ["made"])
            #expect(try fixture.read("made", in: run.results[0]) == "x\n")
        }
    }

    @Test func `a failing step reports BuildKit's message and its exit code`() async throws {
        try await StepFixture.with { fixture in
            let error = await #expect(throws: OperationError.self) { _ = try await fixture.run("exit 7") }
            #expect(error?.exitCode == 7)
            #expect(error?.description == "process \"/bin/sh -c exit 7\" did not complete successfully: exit code: 7")
            _ = try await fixture.run("exit 7") { $0.meta.validExitCodes = [7] }
            await #expect(throws: OperationError.exit(arguments: ["/bin/sh", "-c", "true"], code: 0)) {
                _ = try await fixture.run("true") { $0.meta.validExitCodes = [7] }
            }
            let missing = await #expect(throws: OperationError.self) {
                _ = try await fixture.run("") { $0.meta.args = ["/bin/nope"] }
            }
            #expect(missing?.description.contains("/bin/nope") == true)
        }
    }

    @Test func `a step's user, groups, directory and environment come from the op and the image`() async throws {
        try await StepFixture.with { fixture in
            let run = try await fixture.run("id -u; id -g; id -G; pwd; env; hostname") {
                $0.meta.user = "builder"
                $0.meta.cwd = "/new/place"
                $0.meta.env = ["A=b"]
                $0.meta.proxyEnv = made(Pb_ProxyEnv()) { $0.httpProxy = "http://proxy" }
            }
            let lines = run.output.split(separator: "\n").map(String.init)
            #expect(lines.prefix(4) == ["1000", "1001", "1001 1002", "/new/place"])
            for line in [
                "A=b", "HOME=/home/builder", "HTTP_PROXY=http://proxy", "http_proxy=http://proxy", "buildkitsandbox",
            ] {
                #expect(lines.contains(line), "\(line)")
            }
            #expect(lines.contains("PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"))
            #expect(try fixture.changes(run) == ["new", "new/place"])
            let other = try await fixture.run("id -u; id -g; env") { $0.meta.user = "5:extra" }
            #expect(other.output.hasPrefix("5\n1002\n") && other.output.contains("HOME=/\n"))
            let unknown = await #expect(throws: OperationError.self) {
                _ = try await fixture.run("true") { $0.meta.user = "nobody" }
            }
            #expect(
                unknown?.description.hasSuffix(
                    "did not complete successfully: unable to find user nobody: no matching entries in passwd file")
                    == true)
        }
    }

    @Test func `a step has Docker's capabilities and a seccomp filter unless it is insecure`() async throws {
        try await StepFixture.with { fixture in
            let run = try await fixture.run(
                "cat /proc/self/status; umount /proc || echo no-umount; mount -t tmpfs x /tmp || echo no-mount; touch /proc/sys/x || echo read-only"
            )
            #expect(run.output.contains("CapEff:\t00000000a80425fb"))
            #expect(run.output.contains("CapBnd:\t00000000a80425fb"))
            #expect(run.output.contains("Seccomp:\t2"))
            #expect(run.output.contains("NoNewPrivs:\t0"))
            for text in ["no-umount", "no-mount", "read-only"] { #expect(run.output.contains(text), "\(text)") }
            await #expect(throws: OperationError.entitlementMissing("security.insecure")) {
                _ = try await fixture.run("true") { $0.security = .insecure }
            }
            let insecure = try await fixture.run("cat /proc/self/status", entitlements: ["security.insecure"]) {
                $0.security = .insecure
            }
            // User namespaces need no capability: only the filter forbids them.
            let forbidden = try await fixture.run("unshare -U true || echo no-namespace")
            #expect(forbidden.output.contains("no-namespace"))
            #expect(insecure.output.contains("Seccomp:\t0") && !insecure.output.contains("CapEff:\t00000000a80425fb"))
        }
    }

    #if arch(x86_64)
    @Test func `an untrusted 32-bit program creates sockets only with a call that the filter can check`() async throws {
        // Creates a Unix socket with socketcall(2) and with socket(2); the exit status has a bit for each failure.
        let source = """
            static int call(int number, int a, int b) {
                __asm__ volatile("int $0x80" : "+a"(number) : "b"(a), "c"(b), "d"(0) : "memory");
                return number;
            }
            static int arguments[] = {1, 1, 0};
            void _start(void) { call(1, (call(102, 1, (int)arguments) < 0) + 2 * (call(359, 1, 1) < 0), 0); }
            """
        try await StepFixture.with { fixture in
            let work = try fixture.snapshots.prepare(over: .scratch, chargedTo: nil)
            try source.write(toFile: work.path + "/sockets.c", atomically: false, encoding: .utf8)
            let options = ["-m32", "-nostdlib", "-static", "-o", work.path + "/sockets", work.path + "/sockets.c"]
            try Process.run(URL(filePath: "/usr/bin/gcc"), arguments: options).waitUntilExit()
            let program = LayerChain([try #require(try fixture.snapshots.commit(work))])
            for (name, status) in [("team", "0\n"), ("guest-1", "1\n")] {
                let scope = try #require(CacheScope(name))
                let run = try await fixture.run("/mnt/sockets; echo $?", inputs: [program], scope: scope) {
                    $0.mounts.append(StepFixture.mount("/mnt", input: 1))
                }
                #expect(run.output == status)
            }
        }
    }
    #endif

    @Test func `a step has its own cgroup and can open only harmless devices`() async throws {
        let script = """
            procs=/sys/fs/cgroup/cgroup.procs
            [ -e $procs ] || procs=/sys/fs/cgroup/pids/cgroup.procs
            echo processes: $(grep -c . $procs)
            mknod /loop b 7 0 && head -c 1 /loop
            mknod /zero c 1 5 && echo zeros: $(head -c 3 /zero | wc -c)
            """
        try await StepFixture.with { fixture in
            let limits = made(Pb_LinuxResources()) { $0.memory = 1 << 30 }
            for resources in [nil, limits] {
                let run = try await fixture.run(script, resources: resources)
                #expect(run.output.contains("head: /loop: Operation not permitted"), "\(run.output)")
                #expect(run.output.contains("zeros: 3"))
                let count = run.output.split(separator: "\n").first { $0.hasPrefix("processes: ") }?.dropFirst(11)
                // The shell, the subshell and grep, plus the runtime if it starts in the cgroup.
                #expect((2...5).contains(count.flatMap { Int($0) } ?? 0), "\(run.output)")
            }
            let insecure = try await fixture.run(script, entitlements: ["security.insecure"]) {
                $0.security = .insecure
            }
            #expect(!insecure.output.contains("Operation not permitted"))
        }
    }

    @Test func `a node can set no_new_privs for its steps`() async throws {
        try await StepFixture.with(forbidsNewPrivileges: true) { fixture in
            let run = try await fixture.run("cat /proc/self/status")
            #expect(run.output.contains("NoNewPrivs:\t1"))
        }
    }

    @Test func `network mode none has only loopback, and host requires an entitlement`() async throws {
        try await StepFixture.with { fixture in
            let run = try await fixture.run("ls /sys/class/net; ifconfig lo; readlink /proc/self/ns/net") {
                $0.network = .none
            }
            #expect(run.output.hasPrefix("lo\n"))
            #expect(run.output.contains("UP LOOPBACK RUNNING"))
            let own = try FileManager.default.destinationOfSymbolicLink(atPath: "/proc/self/ns/net")
            #expect(!run.output.contains(own))
            await #expect(throws: OperationError.entitlementMissing("network.host")) {
                _ = try await fixture.run("true") { $0.network = .host }
            }
        }
    }

    @Test func `bind mounts honour their selector, read-only flag and output`() async throws {
        try await StepFixture.with { fixture in
            let input = try fixture.files(["dir/a": "one", "file": "two", "link": "x"])
            let run = try await fixture.run(
                "cat /ro/a /one; echo new > /rw/b; echo lost > /lost/c; echo no > /ro/x || echo refused",
                inputs: [input]
            ) {
                var readOnly = StepFixture.mount("/ro", input: 1)
                readOnly.selector = "/dir"
                readOnly.readonly = true
                var file = StepFixture.mount("/one", input: 1)
                file.selector = "file"
                file.readonly = true
                $0.mounts += [
                    readOnly, file, StepFixture.mount("/rw", input: 1, output: 1), StepFixture.mount("/lost", input: 1),
                ]
            }
            #expect(run.output.hasPrefix("onetwo"))
            #expect(run.output.contains("refused"))
            #expect(try fixture.changes(run) == [])
            #expect(try fixture.read("b", in: run.results[1]) == "new\n")
            await #expect(throws: OperationError.notFound(path: "/none")) {
                _ = try await fixture.run("true", inputs: [input]) {
                    var mount = StepFixture.mount("/x", input: 1)
                    mount.selector = "/none"
                    $0.mounts.append(mount)
                }
            }
        }
    }

    @Test func `secret files and variables are not part of the result`() async throws {
        try await StepFixture.with { fixture in
            let session = SecretSession(["key": "s3cret"])
            let run = try await fixture.run(
                "cat /run/secrets/key; stat -c ' %a %u:%g' /run/secrets/key; env", session: session
            ) {
                var mount = StepFixture.mount("/run/secrets/key", .secret, output: 0)
                mount.secretOpt = made(Pb_SecretOpt()) {
                    $0.id = "key"; $0.mode = 0o400; $0.uid = 3; $0.gid = 4
                }
                $0.mounts.append(mount)
                $0.secretenv = [
                    made(Pb_SecretEnv()) {
                        $0.id = "key"; $0.name = "KEY"
                    }
                ]
            }
            #expect(run.output.hasPrefix("s3cret 400 3:4"))
            #expect(run.output.contains("KEY=s3cret"))
            #expect(try fixture.changes(run) == [])
            let error = await #expect(throws: OperationError.self) {
                _ = try await fixture.run("true") {
                    var mount = StepFixture.mount("/s", .secret)
                    mount.secretOpt.id = "none"
                    $0.mounts.append(mount)
                }
            }
            #expect(error?.description == "secret none: not found")
        }
    }

    @Test func `a cache mount persists between steps, and a tmpfs does not`() async throws {
        try await StepFixture.with { fixture in
            let mounts: (inout Pb_ExecOp) -> Void = {
                var cache = StepFixture.mount("/cache", .cache)
                cache.cacheOpt.id = "//cache"
                var memory = StepFixture.mount("/mem", .tmpfs)
                memory.tmpfsOpt.size = 1 << 20
                $0.mounts += [cache, memory]
            }
            _ = try await fixture.run("echo kept > /cache/f; echo gone > /mem/f", mounts)
            let run = try await fixture.run(
                "cat /cache/f; ls /mem; head -c 2000000 /dev/zero > /mem/big || echo full", mounts)
            #expect(run.output.hasPrefix("kept\n"))
            #expect(run.output.contains("full"))
            #expect(try fixture.changes(run) == [])
        }
    }

    @Test func `the tail of a clipped log is shown`() async throws {
        try await StepFixture.with { fixture in
            let run = try await fixture.run("yes | head -c 3000000; echo why it failed")
            #expect(run.output.contains("\n[output clipped, log limit 200KiB/s reached]\n"))
            #expect(run.output.hasSuffix("y\nwhy it failed\n"))
            #expect(run.output.utf8.count < 3_000_000)
        }
    }

    @Test func `a cancelled step leaves no process, mount or cgroup behind`() async throws {
        try await StepFixture.with { fixture in
            let started = OutputCollector()
            await withThrowingTaskGroup(of: Void.self) { group in
                group.addTask {
                    _ = try await fixture.executor.execute(
                        StepFixture.step("sleep 1000 & echo started; sleep 1000"), platform: nil, resources: nil,
                        inputs: [fixture.base], context: OperationContext(log: { started.add($0, $1) }))
                }
                while !started.text.contains("started") { await Task.yield() }
                group.cancelAll()
                await #expect(throws: CancellationError.self) { try await group.next() }
            }
            // `String(contentsOfFile:)` reads only 4 KiB of a file in /proc.
            let file = try #require(FileHandle(forReadingAtPath: "/proc/self/mountinfo"))
            let mounts = String(decoding: try file.readToEnd() ?? Data(), as: UTF8.self)
            #expect(
                mounts.split(separator: "\n").filter { $0.contains(fixture.root) }.count == 1, "only the run directory")
            #expect(try FileManager.default.contentsOfDirectory(atPath: fixture.root + "/run") == ["state"])
            let parent = ContainerExecutorConfiguration(root: fixture.root).cgroupParent
            for hierarchy in try FileManager.default.contentsOfDirectory(atPath: "/sys/fs/cgroup") {
                let path = "/sys/fs/cgroup/\(hierarchy)\(parent)/step-1"
                #expect(!FileManager.default.fileExists(atPath: path), "\(path)")
            }
        }
    }

    @Test func `a failed step for a foreign architecture gets a hint about emulators`() async throws {
        try await StepFixture.with { fixture in
            let output = OutputCollector()
            func run(_ script: String, os: String) async throws {
                _ = try await fixture.executor.execute(
                    StepFixture.step(script),
                    platform: made(Pb_Platform()) {
                        $0.os = os; $0.architecture = "s390x"
                    }, resources: nil,
                    inputs: [fixture.base], context: OperationContext(log: output.add))
            }
            try await run("true", os: "linux")
            #expect(output.text.isEmpty)
            await #expect(throws: OperationError.self) { try await run("exit 3", os: "linux") }
            #expect(output.text.contains("no emulator"))
            let error = await #expect(throws: OperationError.self) { try await run("true", os: "windows") }
            #expect(error?.description.contains("cannot run a step for windows/s390x") == true)
        }
    }

    @Test func `a relative secret mount is below the working directory and can be executable`() async throws {
        try await StepFixture.with { fixture in
            let run = try await fixture.run(
                "ls -d /root/sub/volume; sub/tool", session: SecretSession(["tool": "#!/bin/sh\necho ran"])
            ) {
                $0.meta.cwd = "/root"
                var secret = StepFixture.mount("sub/tool", .secret)
                secret.secretOpt = made(Pb_SecretOpt()) {
                    $0.id = "tool"; $0.mode = 0o700
                }
                $0.mounts += [secret, StepFixture.mount("sub/volume", .tmpfs)]
            }
            #expect(run.output == "/root/sub/volume\nran\n")
        }
    }
}

import Admission
internal import ClusterModel
internal import ContentStore
internal import Interfaces
internal import LLB
import Processes
internal import Synchronization
internal import Testing

@testable internal import Worker

/// The limits of steps, file operations and gateway containers.
@Suite(.serialized, .timeLimit(.minutes(2))) struct StepLimitTests {
    private static let diskLimit = StepDiskLimit(bytes: 8 << 20)
    private static let context = made(OperationContext()) { $0.diskLimit = diskLimit }
    private static let cacheMount = made(StepFixture.mount("/c", .cache)) { $0.cacheOpt.id = "c" }

    /// The limit that the step exceeds; nil if it succeeds.
    private static func violation(
        _ script: String, _ fixture: StepFixture, mounts: [Pb_Mount] = [], resources: Pb_LinuxResources? = nil
    ) async throws -> LimitViolation? {
        do {
            _ = try await fixture.executor.execute(
                StepFixture.step(script) { $0.mounts += mounts }, platform: nil, resources: resources,
                inputs: [fixture.base], context: context)
            return nil
        } catch OperationError.limitExceeded(let violation, _, _) {
            return violation
        }
    }

    @Test func `what a step writes is written back while it still runs`() async throws {
        let isRunning = Atomic(false)
        let (syncs, syncing) = AsyncStream.makeStream(of: Void.self)
        var disk = DiskCalls.system
        disk.syncFileSystem = { _ in
            if isRunning.load(ordering: .relaxed) { syncing.yield() }
            return 0
        }
        let fixture = try StepFixture(disk: disk)
        defer { fixture.close() }
        isRunning.store(true, ordering: .relaxed)
        let step = Task {
            defer { syncing.finish() }
            _ = try await fixture.executor.execute(
                StepFixture.step("while head -c 70000000 /dev/zero >/f; do sleep 1; done"), platform: nil,
                resources: nil, inputs: [fixture.base],
                context: made(OperationContext()) { $0.diskLimit = StepDiskLimit(bytes: 1 << 30) })
        }
        #expect(await syncs.contains { _ in true })
        step.cancel()
        _ = await step.result
    }

    @Test func `default limits leave room for the node within the tightest cgroup`() {
        func limits(isUnified: Bool, _ files: [String: String], _ set: StepLimits = StepLimits()) -> [Int64?] {
            let machine = ["/proc/meminfo": "MemTotal:       67108864 kB\n", "/proc/sys/kernel/pid_max": "4194304\n"]
            let limits = CgroupLimits(set, parent: Cgroup(path: "/a/steps"), isUnified: isUnified) {
                files[$0] ?? machine[$0]
            }
            return [limits.totalMemoryBytes.map { $0 >> 20 }, limits.pids, limits.totalPids]
        }
        #expect(limits(isUnified: true, [:]) == [61_440, 16_384, 3_145_728])
        let pod = [
            "/sys/fs/cgroup/memory.max": "2147483648\n", "/sys/fs/cgroup/a/memory.max": "max\n",
            "/sys/fs/cgroup/a/pids.max": "4000\n", "/sys/fs/cgroup/a/steps/memory.max": "1\n",
        ]
        #expect(limits(isUnified: true, pod) == [1_536, 2_000, 3_000])
        let small = ["/sys/fs/cgroup/memory/memory.stat": "rss 5\nhierarchical_memory_limit 419430400\n"]
        #expect(limits(isUnified: false, small).first == 200)
        let unit = ["/proc/self/cgroup": "0::/unit/node\n", "/sys/fs/cgroup/unit/memory.max": "2147483648\n"]
        #expect(limits(isUnified: true, unit).first == 1_536)
        let split = [
            "/proc/self/cgroup": "4:memory:/unit\n0::/\n",
            "/sys/fs/cgroup/memory/unit/memory.stat": "hierarchical_memory_limit 419430400\n",
        ]
        #expect(limits(isUnified: false, split).first == 200)
        let off = made(StepLimits()) { ($0.totalMemoryBytes, $0.pids) = (0, 0) }
        #expect(limits(isUnified: true, pod, off) == [nil, nil, nil])
    }

    @Test func `a step may use the memory that others leave free, or at least grow beyond the largest step`() {
        let limits = [[], [100, 200], [1_200, 200], [1_600]].map { CgroupLimits.memoryBytes(beside: $0, within: 1_600) }
        #expect(limits == [1_600, 1_200, 1_300, 1_600])
    }

    @Test func `when memory runs short, the untrusted tenant that holds the most loses its largest step`() {
        let set = made(StepLimits()) { $0.totalMemoryBytes = 1_600 }
        let limits = CgroupLimits(set, parent: Cgroup(path: "/steps"), isUnified: true) { _ in nil }
        let (team, guest) = (Account(team: "a"), Account(untrusted: ["a", "guests", "guest-1"]))
        let request = Account(untrusted: ["a", "pr-1"])
        let others: [String: CgroupLimits.Usage] = [
            "team": .init(account: team, bytes: 500), "large": .init(account: guest, bytes: 300),
            "small": .init(account: guest, bytes: 250), "request": .init(account: request, bytes: 90),
        ]
        let steps: [(Account, Int64)] = [(team, 200), (team, 400), (team, 1_600), (request, 100), (guest, 100)]
        let victims = steps.map { limits.evictions(for: .init(account: $0, bytes: $1), among: others) }
        #expect(victims == [[], ["large"], ["large", "small"], ["large"], []])
        #expect([0, 1_200, 1_600].map(limits.untrustedMemoryBytes(besideTrusted:)) == [800, 300, 100])
    }

    @Test func `git of untrusted scopes runs in a cgroup with half of their memory`() async throws {
        try await StepFixture.with(limits: made(StepLimits()) { $0.totalMemoryBytes = 128 << 20 }) { fixture in
            let limiter = fixture.executor.limiter
            #expect(limiter.limitGit(of: Account(team: "a")) == nil)
            let memory = try #require(limiter.limitGit(of: Account(untrusted: ["a", "pr-1"])))
            let cgroup = Cgroup(path: limiter.untrusted.path + "/git")
            let (_, output) = try SupervisedProgram.run(
                ["/bin/cat", cgroup.memoryLimitFile, "/proc/self/cgroup"], environment: [], directory: "/",
                limits: .init(timeout: .seconds(60), idleTimeout: .seconds(60), outputBytesMax: 1 << 16),
                memory: memory, cancellation: CancellationSignal()
            ) { _ in }
            let text = String(decoding: output, as: UTF8.self)
            #expect(text.hasPrefix("\(32 << 20)\n") && text.contains("/untrusted/git\n"), "\(text)")
        }
    }

    @Test func `a step has a pids limit and the highest OOM score by default`() async throws {
        try await StepFixture.with { fixture in
            let path = Cgroup.isUnified ? "/sys/fs/cgroup/pids.max" : "/sys/fs/cgroup/pids/pids.max"
            let pids = try #require(fixture.executor.limiter.limits.pids)
            #expect(try await fixture.run("cat /proc/self/oom_score_adj \(path)").output == "1000\n\(pids)\n")
        }
    }

    @Test(arguments: [nil, made(Pb_LinuxResources()) { $0.cpuShares = 512 }])
    func `a step that ignores the OOM kill of a child fails`(resources: Pb_LinuxResources?) async throws {
        try await StepFixture.with(limits: made(StepLimits()) { $0.totalMemoryBytes = 32 << 20 }) { fixture in
            let script = "busybox dd if=/dev/zero of=/dev/null bs=100M count=1; sleep 1000"
            let violation = try await Self.violation(script, fixture, resources: resources)
            #expect(violation == .memory(totalBytes: 32 << 20))
        }
    }

    @Test(arguments: [
        "head -c 20000000 /dev/zero >/tmp/f", "head -c 20000000 /dev/zero >/rw/f",
        "exec 3>/tmp/f; rm /tmp/f; head -c 20000000 /dev/zero >&3",
        "i=0; while [ $i -lt 3000 ]; do echo >/tmp/$i; i=$((i+1)); done",
    ])
    func `a step is killed at the disk limit wherever it writes`(script: String) async throws {
        try await StepFixture.with { fixture in
            let violation = try await Self.violation(
                script + "; sleep 1000", fixture, mounts: [StepFixture.mount("/rw")])
            #expect(violation == .disk(Self.diskLimit))
        }
    }

    @Test
    func `a cache mount's old files do not count towards the disk limit, and an overfilled one is discarded whole`()
        async throws
    {
        try await StepFixture.with { fixture in
            let mounts = [Self.cacheMount]
            _ = try await fixture.run("head -c 20000000 /dev/zero >/c/old") { $0.mounts += mounts }
            // Scans follow the loss of free space, which these temporary files cause.
            let modest = "for i in 1 2 3 4; do head -c 5000000 /dev/zero >/f; sleep 0.1; rm /f; sleep 0.1; done"
            #expect(try await Self.violation(modest, fixture, mounts: mounts) == nil)
            let runaway = "echo >/c/small; head -c 20000000 /dev/zero >/c/large; sleep 1000"
            #expect(try await Self.violation(runaway, fixture, mounts: mounts) == .disk(Self.diskLimit))
            #expect(try await fixture.run("ls /c") { $0.mounts += mounts }.output == "")
        }
    }

    @Test func `unpacking an archive stops at the disk limit`() async throws {
        try await StepFixture.with { fixture in
            let run = try await fixture.run(
                "head -c 20000000 /dev/zero >/large; busybox tar cf - large | busybox gzip >/large.tar.gz")
            let input = try #require(run.results.first ?? nil)
            let action = made(Pb_FileAction()) { action in
                action.input = -1
                (action.copy.src, action.copy.dest, action.copy.mode) = ("/large.tar.gz", "/out", -1)
                action.copy.attemptUnpackDockerCompatibility = true
            }
            await #expect(throws: OperationError.limitExceeded(.disk(Self.diskLimit), arguments: [], code: nil)) {
                try await FileOperations(snapshots: fixture.snapshots).execute(
                    made(Pb_FileOp()) { $0.actions = [action] }, inputs: [input], context: Self.context)
            }
        }
    }

    @Test(arguments: [
        ("head -c 20000000 /dev/zero >/f; sleep 1000", LimitViolation.disk(diskLimit)),
        ("busybox dd if=/dev/zero of=/dev/null bs=200M count=1; sleep 1000", .memory(totalBytes: 64 << 20)),
        ("while true; do sleep 100 & done", .pids(30)),
    ])
    func `a gateway container has the limits of a step`(script: String, violation: LimitViolation) async throws {
        let limits = made(StepLimits()) { ($0.totalMemoryBytes, $0.pids) = (64 << 20, 30) }
        try await StepFixture.with(limits: limits) { fixture in
            let container = try await fixture.executor.openContainer(
                ContainerRequest(mounts: [.init(StepFixture.mount("/"), tree: .none)]), trees: [fixture.base],
                context: Self.context)
            let meta = made(Pb_Meta()) { $0.args = ["/bin/sh", "-c", script] }
            let process = try? await container.start(ProcessRequest(meta: meta, descriptors: [], hasTerminal: false))
            #expect(await process?.end() == .killed(violation.description))
            try? await container.release()
        }
    }
}

import Glibc
import Testing

@testable import Worker

/// Tests cgroup v1 and v2 with fake files, because a host has only one version.
struct MemoryMonitorTests {
    private static let cgroup = Cgroup(path: "/node/step-1")

    /// Returns the usage of a step whose cgroup has the files `during` at one sample and `after` at its end.
    private func use(
        isUnified: Bool, isNested: Bool = false, limit: Int64? = nil, code: Int32 = 137,
        during: [String: String] = [:], after: [String: String]
    ) -> MemoryUsage {
        let directory = "/sys/fs/cgroup\(isUnified ? "" : "/memory")/node/step-1/"
        var files = during
        let gauge = MemoryMonitor(Self.cgroup, isUnified: isUnified, isNested: isNested, limitBytes: limit) {
            files[$0.replacing(directory, with: "")]
        }
        gauge.sample()
        files = after
        return gauge.finish(code: code)
    }

    @Test func `the page cache does not count towards peak memory`() {
        let written = use(
            isUnified: true, during: ["memory.stat": "anon 30\nfile 910\nshmem 10\n"], after: ["memory.peak": "935\n"])
        let brief = use(
            isUnified: false,
            after: ["memory.stat": "total_cache 100\ntotal_rss 0\n", "memory.max_usage_in_bytes": "700\n"])
        #expect([written, brief] == [MemoryUsage(peakBytes: 40), MemoryUsage(peakBytes: 600)])
    }

    @Test func `a peak between two samples counts only as far as page faults explain it`() {
        func peak(_ isUnified: Bool, _ stat: String) -> Int64 {
            let file = isUnified ? "memory.peak" : "memory.max_usage_in_bytes"
            return use(isUnified: isUnified, after: ["memory.stat": stat, file: "\(200 << 20)\n"]).peakBytes >> 20
        }
        // A file that was written and deleted.
        #expect(peak(false, "total_pgfault 10\n") == 0 && peak(true, "pgfault 10\nthp_fault_alloc 0\n") == 0)
        #expect(peak(false, "total_pgfault 52000\n") == 200 && peak(true, "pgfault 110\nthp_fault_alloc 100\n") == 200)
    }

    @Test func `the wait for a CPU comes from the cgroup's pressure, or else from the machine's runnable threads`() {
        let files = [
            "/sys/fs/cgroup/node/step-1/cpu.pressure": "some avg10=1.00 total=2500000\nfull avg10=0.00 total=1\n",
            "/proc/loadavg": "1.00 1.00 1.00 5/300 77\n",
        ]
        let waits = [true, false].map { isUnified in
            var monitor = CPUWaitMonitor(Self.cgroup, isUnified: isUnified, cpus: 2) { files[$0] }
            monitor.sample(elapsed: 1, cpuSeconds: 0.5)
            return monitor.seconds
        }
        #expect(waits == [2.5, 0.5])
    }

    @Test func `usage is read from the processes if there is no cgroup`() {
        let own = ProcessTreeUsage(of: getpid())
        #expect(own.bytes > 1 << 20 && own.cpuSeconds > 0)
    }

    @Test func `an OOM kill is attributed to the step's own limit or to the node`() {
        let (none, one) = (["/proc/vmstat": "oom_kill 7\n"], ["/proc/vmstat": "oom_kill 8\n"])
        func peak(_ bytes: Int) -> [String: String] { one.merging(["memory.max_usage_in_bytes": "\(bytes)\n"]) { $1 } }
        let counted = ["memory.events": "oom 0\noom_kill 0\n"].merging(none) { $1 }
        let uses = [
            use(isUnified: true, code: 1, after: ["memory.events": "max 0\noom 0\noom_kill 1\n"]),
            use(isUnified: true, isNested: true, limit: 800, after: ["memory.events": "max 9\noom 0\noom_kill 1\n"]),
            use(isUnified: true, isNested: true, limit: 800, after: ["memory.events": "max 9\noom 1\noom_kill 1\n"]),
            use(isUnified: true, during: counted, after: counted.merging(one) { $1 }),
            use(isUnified: false, code: 1, after: ["memory.oom_control": "oom_kill_disable 0\noom_kill 2\n"]),
            use(isUnified: false, isNested: true, limit: 800, during: none, after: peak(300)),
            use(isUnified: false, isNested: true, limit: 800, during: none, after: peak(800)),
            use(isUnified: false, isNested: true, limit: 800, during: one, after: peak(300)),
        ]
        let expected: [MemoryUsage.OOMKill?] = [
            .nodeOutOfMemory, .nodeOutOfMemory, .ownLimit, nil, .nodeOutOfMemory, .nodeOutOfMemory, .ownLimit, nil,
        ]
        #expect(uses.map(\.kill) == expected)
    }

    @Test func `cgroup v2 controllers are enabled down to the first cgroup with processes`() {
        var written: [String] = []
        func write(_ text: String, _ file: String) -> Bool {
            written.append(text + " " + file.dropFirst(Cgroup.root.count))
            return !file.contains("/node/cgroup")
        }
        Self.cgroup.enableControllers(write)
        Self.cgroup.setCPUWeight(3, shares: 0, isUnified: true, write)
        let expected = [
            "+memory /cgroup.subtree_control", "+cpu /cgroup.subtree_control", "+pids /cgroup.subtree_control",
            "+memory /node/cgroup.subtree_control",
            "300 /node/step-1/cpu.weight",
        ]
        #expect(written == expected)
    }
}

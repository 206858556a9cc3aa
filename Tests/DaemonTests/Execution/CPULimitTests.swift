import Testing

@testable import Execution

struct CPULimitTests {
    private func cpus(_ cgroup: String, _ files: [String: String], mask: String = "ffffffff,ffffffff") -> Int {
        let process = ["/proc/self/cgroup": cgroup, "/proc/self/status": "Name:\tx\nCpus_allowed:\t\(mask)\n"]
        return CPULimit.usable(online: 16) { process[$0] ?? files[String($0.dropFirst("/sys/fs/cgroup/".count))] }
    }

    @Test func `the tightest cgroup v2 quota applies, rounded up`() {
        #expect(cpus("0::/pod/node\n", ["pod/node/cpu.max": "max 100000\n", "pod/cpu.max": "250000 100000\n"]) == 3)
        #expect(cpus("0::/node\n", ["cpu.max": "20000 100000\n"]) == 1)
        #expect(cpus("0::/\n", ["cpu.max": "6400000 100000\n"]) == 16)
    }

    @Test func `a container finds its cgroup v1 quota at the root`() {
        let cgroup = "5:cpuset:/other\n4:cpu,cpuacct:/docker/abc\n0::/\n"
        #expect(cpus(cgroup, ["cpu/cpu.cfs_quota_us": "200000\n", "cpu/cpu.cfs_period_us": "100000\n"]) == 2)
        #expect(cpus(cgroup, ["cpu/cpu.cfs_quota_us": "-1\n", "cpu/cpu.cfs_period_us": "100000\n"]) == 16)
    }

    @Test func `the affinity mask limits the CPU count`() { #expect(cpus("", [:], mask: "1,0000000d") == 4) }
}

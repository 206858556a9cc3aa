import LLB
import Testing

@testable import Worker

@Suite struct DelegatedCgroupTests {
    @Test func `resource limits are converted to cgroup v2 settings`() {
        var resources = Pb_LinuxResources()
        (resources.memory, resources.memorySwap) = (100, 150)
        (resources.cpuQuota, resources.cpuPeriod, resources.cpusetCpus) = (50_000, 100_000, "0-1")
        let lines = DelegatedCgroup.settings(for: resources).map { "\($0.file)=\($0.value)" }
        #expect(lines == ["memory.max=100", "memory.swap.max=50", "cpu.max=50000 100000", "cpuset.cpus=0-1"])
    }
}

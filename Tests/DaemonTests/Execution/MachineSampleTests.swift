import ClusterModel
import Foundation
import Scheduler
import Solver
import Testing

@testable import Daemon
@testable import Execution
@testable import Gossip

/// Sampling the machine for load records: parsing kernel files, and deciding which changes to publish.
struct MachineSampleTests {
    private static let stat = """
        cpu  2718121 140279 553146 1981159 16460 0 10874 16769 7 3
        cpu0 1323550 70225 264060 1044477 3563 0 3680 8335 0 0
        intr 1 2 3
        """

    private static let meminfo = """
        MemTotal:       16316412 kB
        MemFree:          812340 kB
        MemAvailable:    9216000 kB
        """

    // MARK: CPU

    @Test func `the total time of all CPUs is read, and iowait counts as idle`() throws {
        let times = try #require(CPUTimes(stat: Self.stat))
        #expect(times.busy == 2_718_121 + 140_279 + 553_146 + 10_874 + 16_769)
        #expect(times.total == times.busy + 1_981_159 + 16_460)
        #expect(CPUTimes(stat: "cpu 1 2 3 4") == CPUTimes(busy: 6, total: 10))
    }

    @Test(arguments: ["", "cpu", "cpu 1 2 3", "cpu0 1 2 3 4", "intr 1 2 3 4"])
    func `unrelated text is not parsed as CPU times`(text: String) {
        #expect(CPUTimes(stat: text) == nil)
    }

    @Test func `CPU usage covers the time since the last sample, and is nil without progress`() {
        let earlier = CPUTimes(busy: 100, total: 1_000)
        #expect(CPUTimes(busy: 100, total: 1_200).share(since: earlier) == 0)
        #expect(CPUTimes(busy: 200, total: 1_200).share(since: earlier) == 128)
        #expect(CPUTimes(busy: 300, total: 1_200).share(since: earlier) == 255)
        #expect(CPUTimes(busy: 301, total: 1_200).share(since: earlier) == 255)
        #expect(earlier.share(since: earlier) == nil)
        #expect(CPUTimes(busy: 99, total: 1_200).share(since: earlier) == nil)
    }

    // MARK: Memory

    @Test func `the enclosing cgroups come from the v1 memory hierarchy, or else the unified one`() {
        let unified = MemoryCgroup.enclosing(cgroup: "0::/system.slice/peerbuild.service\n")
        #expect(
            unified.map(\.directory) == [
                "/sys/fs/cgroup/system.slice/peerbuild.service", "/sys/fs/cgroup/system.slice", "/sys/fs/cgroup",
            ])
        let allUnified = unified.allSatisfy(\.isUnified)
        #expect(allUnified)
        let split = MemoryCgroup.enclosing(cgroup: "4:memory:/a\n3:cpuset:/b\n0::/c\n")
        #expect(split.map(\.directory) == ["/sys/fs/cgroup/memory/a", "/sys/fs/cgroup/memory"])
        let anyUnified = split.contains(where: \.isUnified)
        #expect(!anyUnified)
        #expect(
            MemoryCgroup.enclosing(cgroup: "0::/../../x\n").map(\.directory) == ["/sys/fs/cgroup/x", "/sys/fs/cgroup"])
        #expect(MemoryCgroup.enclosing(cgroup: "").isEmpty && MemoryCgroup.enclosing(cgroup: "0:/").isEmpty)
    }

    @Test func `free memory is the machine's, or less if a v1 or v2 cgroup limits it`() {
        let gigabyte: UInt64 = 1 << 30
        var files = ["/proc/meminfo": Self.meminfo]
        func free() -> UInt64? { MachineSampler.memoryFree { files[$0] } }
        #expect(free() == 9_216_000 << 10)
        files["/proc/self/cgroup"] = "0::/a/b\n"
        files["/sys/fs/cgroup/a/b/memory.max"] = "max\n"
        files["/sys/fs/cgroup/a/b/memory.current"] = "5\n"
        #expect(free() == 9_216_000 << 10)
        // The parent is limited, and half of its usage is file pages.
        files["/sys/fs/cgroup/a/memory.max"] = "\(4 * gigabyte)\n"
        files["/sys/fs/cgroup/a/memory.current"] = "\(2 * gigabyte)\n"
        #expect(free() == 2 * gigabyte)
        files["/sys/fs/cgroup/a/memory.stat"] = "anon 17\ninactive_file \(gigabyte)\n"
        #expect(free() == 3 * gigabyte)
        files["/proc/self/cgroup"] = "4:memory:/c\n0::/a/b\n"
        files["/sys/fs/cgroup/memory/c/memory.limit_in_bytes"] = "\(gigabyte)\n"
        files["/sys/fs/cgroup/memory/c/memory.usage_in_bytes"] = "\(2 * gigabyte)\n"
        #expect(free() == 0)
        files = [:]
        #expect(free() == nil)
    }

    // MARK: Publishing

    @Test func `a disk is low below gossip's threshold, and stays low until a quarter more is free`() {
        #expect(DiskWatermark.lowBytes == LoadRecord.diskLowBytes)
        var mark = DiskWatermark()
        func isReported(_ free: UInt64) -> Bool {
            var record = LoadRecord()
            record.diskFree = mark.reported(free)
            #expect((record.rounded.loadClass == .diskLow) == mark.isLow && record.rounded.isDiskLow == mark.isLow)
            return mark.isLow
        }
        #expect(!isReported(DiskWatermark.lowBytes))
        #expect(isReported(DiskWatermark.lowBytes - 1))
        #expect(isReported(DiskWatermark.lowBytes) && isReported(DiskWatermark.recoveredBytes - 1))
        #expect(!isReported(DiskWatermark.recoveredBytes))
        // A full disk must not look like an unknown one.
        #expect(isReported(0))
    }

    @Test func `small changes are not published until they add up to a large one`() {
        let reported = MachineSample(cpuBusy: 100, memoryFree: 800, diskFree: 8_000)
        #expect(!MachineSample(cpuBusy: 125, memoryFree: 700, diskFree: 7_000).differsSignificantly(after: reported))
        #expect(MachineSample(cpuBusy: 126, memoryFree: 800, diskFree: 8_000).differsSignificantly(after: reported))
        #expect(MachineSample(cpuBusy: 74, memoryFree: 800, diskFree: 8_000).differsSignificantly(after: reported))
        #expect(MachineSample(cpuBusy: 100, memoryFree: 699, diskFree: 8_000).differsSignificantly(after: reported))
        #expect(MachineSample(cpuBusy: 100, memoryFree: 800, diskFree: 9_200).differsSignificantly(after: reported))
        #expect(!MachineSample().differsSignificantly(after: MachineSample()))
    }

    @Test func `the machine is sampled at most once in two seconds`() async throws {
        let sampler = MachineSampler(root: "/")
        let start = ContinuousClock.now
        let first = await sampler.sample(at: start)
        #expect(first.memoryFree > 0 && first.memoryFree <= ProcessInfo.processInfo.physicalMemory)
        #expect(first.diskFree > 0)
        #expect(await sampler.sample(at: start + MachineSampler.interval - .nanoseconds(1)) == first)
        let gone = MachineSampler(root: "/nowhere at all")
        #expect(await gone.sample().diskFree == 0)
    }

    // MARK: Placement

    private static func member(_ id: UInt64, _ change: (inout Member) -> Void = { _ in }) -> Member {
        var member = Member(
            id: PeerID(rawValue: id), bootID: 1, incarnation: 0, state: .alive,
            metadata: MemberMetadata(name: "n\(id)", address: PeerAddress(host: "10.0.0.1", port: 1)),
            load: LoadRecord())
        change(&member)
        return member
    }

    @Test func `a stalled or low-disk node gets work only when no other node can take it`() {
        let well = Self.member(1) { $0.load.diskFree = DiskWatermark.lowBytes }
        let unknown = Self.member(2)
        let low = Self.member(3) { $0.load.diskFree = DiskWatermark.lowBytes - 1 }
        let late = Self.member(4) { $0.load.flags = .stalled }
        let silent = Self.member(5) { $0.condition = .stalled }
        let unable = Self.member(6) { $0.load.fault = .cgroups }
        let members = [well, unable, low, unknown, late, silent]
        let ids = Placement.groups(members.map { (peer: $0.id, condition: $0.schedulingCondition) })
            .map { $0.map(\.rawValue) }
        #expect(ids == [[1, 2], [3, 4, 5], [6]])
    }
}

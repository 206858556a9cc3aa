import Admission
import ClusterModel
import Solver
import Testing

@testable import Scheduler

struct MemoryPlacementTests {
    private static func node(_ number: UInt64, bytes: Int64) -> NodeInfo {
        var node = NodeInfo(peer: PeerID(rawValue: number), slots: 2)
        (node.name, node.memory) = ("n\(number)", NodeMemory(totalBytes: bytes, untrustedBytes: bytes / 2))
        return node
    }

    private static func profile(peaks: Int64...) -> StepProfile {
        var profile = StepProfile()
        for peak in peaks { profile.add(seconds: 1, usage: StepUsage(peakBytes: peak)) }
        return profile
    }

    private static func kill(_ node: UInt64, _ bytes: Int64) -> OOMKill {
        OOMKill(node: PeerID(rawValue: node), availableBytes: bytes)
    }

    @Test func `durations are averaged, and memory rises at once, decays slowly and ignores unmeasured runs`() {
        var profile = Self.profile(peaks: 400, 800, 0, 160)
        #expect(profile.memoryBytes == 720)
        profile.add(seconds: 11)
        #expect(abs((profile.seconds ?? 0) - 4) < 0.001)
        profile.add(Self.kill(1, 1_000))
        #expect(profile.memoryBytes == 2_000 && profile.isMemoryGuessed)
        profile.add(seconds: 1, usage: StepUsage(peakBytes: 50))
        #expect(profile.memoryBytes == 50 && !profile.isMemoryGuessed)
    }

    @Test func `a step has its own profile, and that of a name with other numbers is a guess`() {
        var profiles = StepProfiles()
        for (name, bytes) in [("RUN fill 2000", Int64(2_000)), ("RUN fill 50", 50)] {
            profiles.update(StepName(name), in: .root, of: .root, at: 1) { $0 = Self.profile(peaks: bytes) }
        }
        let found = ["RUN fill 2000", "RUN  fill 7", "RUN make"].map { profiles.profile(of: StepName($0), in: .root) }
        #expect(found.map { $0?.memoryBytes } == [2_000, 50, nil])
        #expect(found.map { $0?.isMemoryGuessed } == [false, true, nil])
    }

    @Test func `steps that differ only in a commit are similar`() {
        let commits = ["9fceb02", "abcdeff", "0d1d7fc32e5a947fbd92ee598033d85bfc445a50", "1234567"]
        let similar = Set(commits.map { StepName("[2/3] RUN go build -ldflags '-X main.commit=\($0)' ./a").similar })
        #expect(similar.count == 1)
        #expect(StepName("RUN make facade").similar != StepName("RUN make decade").similar)
    }

    @Test func `a step waits for no larger node if a project with the same command has needed far less`() {
        let (mixed, large) = (MemoryNeed(Self.profile(peaks: 10, 800, 800)), MemoryNeed(Self.profile(peaks: 700, 800)))
        #expect(mixed.requiredBytes < 40 && mixed.preferredBytes == 900 && large.requiredBytes == 800)
    }

    @Test func `a scope changes and displaces no profile of its parent or its siblings`() throws {
        let (shop, bank, name) = (try #require(CacheScope("shop")), try #require(CacheScope("bank")), StepName("make"))
        var profiles = StepProfiles()
        profiles.update(name, in: shop, of: Account(team: "shop"), at: 1) { $0.memoryBytes = 7 }
        for number in 0..<50 {
            let scope = try #require(CacheScope("shop/pr-\(number)"))
            let account = Account(untrusted: scope.components)
            #expect(profiles.profile(of: name, in: scope)?.memoryBytes == 7)
            profiles.update(name, in: scope, of: account, at: 2) { $0.memoryBytes = 1 << 40 }
            for hash in UInt64(0)..<410 {
                profiles.merge(.init(scope: scope, name: hash, profile: Self.profile(peaks: 1)), of: account)
            }
        }
        #expect([shop, bank, .root].map { profiles.profile(of: name, in: $0)?.memoryBytes } == [7, nil, nil])
        #expect(profiles.entries.count <= StepProfiles.entriesMax)
    }

    @Test func `a measurement replaces the hint, and only a measurement is waited for`() {
        let needs = [
            MemoryNeed(nil, limitBytes: 512), MemoryNeed(Self.profile(peaks: 80), limitBytes: 512),
            MemoryNeed(Self.profile(peaks: 800), limitBytes: 512), MemoryNeed(),
        ]
        let bytes = needs.map { [$0.expectedBytes, $0.preferredBytes, $0.requiredBytes] }
        #expect(bytes == [[0, 512, 0], [80, 90, 80], [512, 512, 512], [0, 0, 0]])
    }

    @Test func `a killed step moves once, to a node with more than it really had`() {
        var usage = StepUsage(peakBytes: 120)
        usage.availableBytes = 64_000
        let first = OOMKill(node: PeerID(rawValue: 1), usage: usage)
        var need = MemoryNeed()
        let verdicts = [first, first, Self.kill(2, 1_000)].map { need.killed($0) }
        #expect(verdicts == [.move, .repeatMove, .fail] && need.requiredBytes == 171)
    }

    @Test func `a step moves a second time only from a node that has overstated its memory, and never a third time`() {
        func verdicts(_ sizes: Int64...) -> [MemoryNeed.Verdict] {
            var need = MemoryNeed()
            return sizes.enumerated().map { need.killed(Self.kill(UInt64($0), $1), announcedBytes: 1_000) }
        }
        #expect(verdicts(100, 900) == [.move, .fail])
        #expect(verdicts(100, 200, 300) == [.move, .move, .fail])
    }

    @Test func `a step goes to the nodes where it fits, or else to the largest ones`() {
        let nodes = [64, 500, 990, 1_000].enumerated().map { Self.node(UInt64($0), bytes: $1) }
        func chosen(_ bytes: Int64, isUntrusted: Bool = false) -> [String] {
            var constraints = PlacementConstraints()
            (constraints.memoryBytes, constraints.isUntrusted) = (bytes, isUntrusted)
            return nodes.filter(constraints.resolved(among: nodes).isSatisfied).map(\.name)
        }
        #expect(chosen(300) == ["n1", "n2", "n3"] && chosen(300, isUntrusted: true) == ["n2", "n3"])
        #expect(chosen(5_000) == ["n2", "n3"])
    }

    @Test func `a segment starts where its largest step fits, and each step may move to where it fits itself`() {
        let (small, large, id) = (Self.node(1, bytes: 64), Self.node(2, bytes: 1_000), PlacementID(number: 1))
        var queue = PlacementQueue(coordinator: small.peer)
        queue.profiles.update(StepName("link"), in: .root, of: .root, at: 1) { $0 = Self.profile(peaks: 200) }
        _ = queue.handle(.requested(id, PlacementRequest(assignment: .example, segment: ["fetch", "link"])))
        _ = queue.handle(.nodesListed(id, coordinator: small, peers: [large]))
        let offer = Candidate(peer: large.peer, slots: 2, running: 0, queued: 0, bytesToPull: 0)
        guard case .finish(let decision?)? = queue.handle(.offered(id, [offer])).first?.action else {
            Issue.record("the placement has not finished")
            return
        }
        #expect(decision.node == large.peer && decision.constraints.isSatisfied(by: small))
    }

    @Test func `a free slot without memory counts as a wait, and busy CPUs as contention`() {
        let free = Candidate(peer: PeerID(rawValue: 1), slots: 8, running: 1, queued: 0, bytesToPull: 0)
        var (full, busy) = (free, free)
        (full.lacksMemory, full.waitSeconds, busy.cpuLoad) = (true, 30, 1)
        #expect([free, full, busy].map { Placement.rank($0, runSeconds: 16).scoreSeconds } == [17, 47, 24])
        #expect(full.freeSlots == 0)
    }
}

import Admission
import ClusterModel
import Scheduler
import Solver
import Testing

struct TenantShareTests {
    /// A queue with tickets that count from 1.
    private struct Bench {
        var queue: SlotQueue
        var running: [Int: Account] = [:]
        var refused = 0
        private var accounts: [Account] = []

        init(slots: Int, waitingMax: Int = 4_096, memory: Int64? = nil) {
            queue = SlotQueue(
                slots: slots, spareSlots: SlotQueue.spareSlots(beside: slots), extraSlots: slots, hasPrioritySlot: true,
                waitingMax: waitingMax)
            send(.memoryChanged(bytes: memory, untrustedBytes: memory.map { $0 / 2 }))
        }

        mutating func send(_ event: SlotQueue.Event) {
            if case .left(let ticket) = event { running[ticket] = nil }
            for effect in queue.handle(event, at: .zero) {
                if case .grant(let ticket, _) = effect { running[ticket] = accounts[ticket - 1] } else { refused += 1 }
            }
        }

        /// Queues the only step of a new build, and returns whether it starts at once.
        @discardableResult
        mutating func ask(_ account: Account, bytes: Int64 = 0, priority: BuildPriority = .normal) -> Bool {
            accounts.append(account)
            var request = SlotRequest(build: "\(accounts.count)", priority: priority)
            if bytes > 0 { request.estimate = StepEstimate(seconds: 0, chainSeconds: 0) }
            request.estimate?.memoryBytes = bytes
            request.account = account
            send(.requested(accounts.count, request))
            return running[accounts.count] != nil
        }

        func count(of account: Account) -> Int { running.values.count { $0.tenant == account.tenant } }
    }

    private static let (shop, bank) = (Account(team: "shop"), Account(team: "bank"))
    private static let pullRequest = Account(untrusted: ["shop", "main", "pr-7"])

    private static func guest(_ number: UInt64 = 0) -> Account {
        Account(untrusted: ["shop", "main", "guests", "guest-\(number)"])
    }

    @Test(arguments: UInt64(0)..<12)
    func `a team below the node's slots never waits for guests, and the overcommit is bounded`(seed: UInt64) {
        var random = SplitMix64(seed: seed)
        let slots = 1 + Int(seed % 6)
        var bench = Bench(slots: slots)
        for _ in 0..<300 {
            switch random.next() % 4 {
            case 0: if bench.count(of: Self.shop) < slots { #expect(bench.ask(Self.shop, priority: .low) == true) }
            case 1:
                if let ticket = bench.running.keys.sorted().randomElement(using: &random) { bench.send(.left(ticket)) }
            default: bench.ask(Self.guest(random.next()), priority: random.next() % 2 == 0 ? .high : .normal)
            }
            #expect(bench.count(of: Self.guest()) <= slots && bench.running.count <= 2 * slots)
        }
        #expect(bench.count(of: Self.guest()) + bench.queue.waitingCount > 0)
    }

    @Test(arguments: [(shop, bank), (guest(), pullRequest), (shop, pullRequest)])
    func `a tenant may fill an idle node, and another one still gets half of it at once`(
        first: Account, second: Account
    ) {
        var bench = Bench(slots: 4)
        for account in [first, second] { for _ in 0..<10 { bench.ask(account) } }
        #expect([bench.count(of: first), bench.count(of: second)] == [4, 2])
        for ticket in 1...2 { bench.send(.left(ticket)) }
        let isUnaffected = second.isUntrusted && !first.isUntrusted
        #expect([bench.count(of: first), bench.count(of: second)] == [isUnaffected ? 4 : 2, 2])
    }

    @Test(arguments: [guest(), shop])
    func `the estimate of a sleeping step does not keep another team from its share of memory`(sleeper: Account) {
        var bench = Bench(slots: 4, memory: 200)
        #expect([bench.ask(sleeper, bytes: 200), bench.ask(sleeper, bytes: 200)] == [true, false])
        #expect((0..<3).map { _ in bench.ask(Self.bank, bytes: 30) } == [true, true, true])
    }

    @Test func `guests cannot fill the queue`() {
        var bench = Bench(slots: 1, waitingMax: 64)
        for number in UInt64(0)..<100 { bench.ask(Self.guest(number)) }
        let refused = bench.refused
        for _ in 0..<20 { bench.ask(Self.shop) }
        #expect(refused > 60 && bench.refused == refused)
    }
}

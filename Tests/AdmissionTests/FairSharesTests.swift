import Admission
import ClusterModel
import Testing

struct FairSharesTests {
    private static func guest(_ number: Int) -> Account {
        Account(untrusted: ["shop", "main", "guests", "guest-\(number)"])
    }

    /// Takes all that an account may have, and returns the amount.
    private static func fill(_ shares: inout FairShares, _ account: Account) -> Int {
        let before = shares.total
        while shares.excess(of: 1, for: account) == nil { shares.add(1, to: account) }
        return shares.total - before
    }

    @Test func `an account that is alone gets its documented share`() {
        let accounts = [.root, Account(team: "shop"), Account(team: "shop", client: "ci"), Self.guest(0)]
        let amounts = accounts.map { account in
            var shares = FairShares(capacity: 4_096)
            return Self.fill(&shares, account)
        }
        #expect(amounts == [4_096, 3_584, 3_136, 392])
        #expect(FairShares(capacity: .max).excess(of: 1 << 50, for: Self.guest(0)) == nil)
    }

    @Test(arguments: UInt64(0)..<32)
    func `any number of guests leaves room for their own team, other teams and pull requests`(seed: UInt64) {
        var random = SplitMix64(seed: seed)
        var (shares, held) = (FairShares(capacity: 1_024), [(account: Account, amount: Int)]())
        let others: [(account: Account, room: Int)] = [
            (Account(team: "shop", client: "main"), 392), (Account(team: "bank"), 448),
            (Account(untrusted: ["shop", "main", "pr-7"]), 12), (Account(untrusted: ["bank", "main", "pr-1"]), 23),
        ]
        var refusals = 0
        for _ in 0..<600 {
            let (guest, amount) = (Self.guest(.random(in: 0..<40, using: &random)), Int(random.next() % 9) + 1)
            if random.next() % 4 == 0, !held.isEmpty {
                let ended = held.remove(at: .random(in: held.indices, using: &random))
                shares.add(-ended.amount, to: ended.account)
            } else if shares.excess(of: amount, for: guest) == nil {
                shares.add(amount, to: guest)
                held.append((guest, amount))
            } else {
                refusals += 1
            }
            #expect(others.allSatisfy { shares.excess(of: $0.room, for: $0.account) == nil })
        }
        #expect(refusals > 0 && shares.total == held.reduce(0) { $0 + $1.amount })
    }

    @Test(arguments: UInt64(0)..<8)
    func `greedy accounts never exceed the capacity, and each finds room`(seed: UInt64) {
        var (random, shares) = (SplitMix64(seed: seed), FairShares(capacity: 8_192))
        let accounts = [Account(team: "a"), Account(team: "b"), Account(team: "c"), Self.guest(0)].shuffled(
            using: &random)
        #expect(accounts.map { Self.fill(&shares, $0) }.allSatisfy { $0 > 0 })
        #expect(shares.total < shares.capacity)
    }

    @Test func `a charge grows within its share, and is returned once`() throws {
        let pool = ResourcePool(of: "things", capacity: 16)
        let charge = try pool.share(of: Account(team: "shop")).take(4)
        try charge.add(10)
        let error = #expect(throws: ShareExceeded.self) { try charge.resize(to: 15) }
        #expect(error?.reason == "scope shop may have 14 things on this node" && pool.total == 14)
        charge.end()
        try charge.add(1)
        _ = try pool.share(of: .root).take(16)
        #expect(pool.total == 0)
    }

    @Test(.timeLimit(.minutes(1)))
    func `a waiter gets the unit that is returned, unless it is cancelled`() async throws {
        let pool = ResourcePool(of: "things", capacity: 1)
        let (share, (notices, notify)) = (pool.share(of: .root), AsyncStream.makeStream(of: Void.self))
        let first = try share.take()
        let waiters = (0..<2).map { _ in Task { try await share.waitForOne { _, _ in notify.yield() } } }
        for await _ in notices.prefix(2) {}
        waiters[0].cancel()
        await #expect(throws: CancellationError.self) { try await waiters[0].value }
        first.end()
        let second = try await waiters[1].value
        #expect(pool.total == 1)
        second.end()
        #expect(pool.total == 0)
    }
}

internal import Synchronization

/// A bounded resource of a node that clients take and return; the shell of `FairShares`.
package final class ResourcePool: Sendable {
    private struct State {
        var shares: FairShares
        var lastNumber: UInt64 = 0
        /// The tasks that wait for one unit, by their numbers.
        var waiters: [UInt64: CheckedContinuation<Bool, Never>] = [:]
        /// The numbers in arrival order, including some of tasks that were cancelled.
        var queues: [Account: ArraySlice<UInt64>] = [:]

        /// Charges the waiters that fit now, first those whose groups hold the least.
        mutating func admitWaiters() -> [CheckedContinuation<Bool, Never>] {
            var admitted: [CheckedContinuation<Bool, Never>] = []
            while let account = nextAccount, let number = queues[account]?.popFirst() {
                if queues[account]?.isEmpty == true { queues[account] = nil }
                guard let waiter = waiters.removeValue(forKey: number) else { continue }
                shares.add(1, to: account)
                admitted.append(waiter)
            }
            return admitted
        }

        private var nextAccount: Account? {
            queues.filter { shares.excess(of: 1, for: $0.key) == nil }
                .map { (account: $0.key, rank: shares.held(by: $0.key) + [Int($0.value.first ?? 0)]) }
                .min { $0.rank.lexicographicallyPrecedes($1.rank) }?.account
        }
    }

    /// What is counted, in the plural, such as "connections".
    fileprivate let unit: String
    private let state: Mutex<State>

    package init(of unit: String, capacity: Int) {
        self.unit = unit
        state = Mutex(State(shares: FairShares(capacity: capacity)))
    }

    /// The amount that all accounts hold.
    package var total: Int { state.withLock { $0.shares.total } }

    /// Returns the part of the pool that an account may use.
    package func share(of account: Account) -> Share { Share(pool: self, account: account) }

    fileprivate func most(for account: Account) -> Int { state.withLock { $0.shares.most(for: account) } }

    fileprivate func take(_ amount: Int, for account: Account) throws(ShareExceeded) {
        let excess = state.withLock { state in
            let excess = state.shares.excess(of: amount, for: account)
            if excess == nil { state.shares.add(amount, to: account) }
            return excess
        }
        if let excess { throw ShareExceeded(holder: excess.holder, limit: excess.limit, unit: unit) }
    }

    fileprivate func release(_ amount: Int, of account: Account) {
        let admitted = state.withLock { state in
            state.shares.add(-amount, to: account)
            return state.admitWaiters()
        }
        for waiter in admitted { waiter.resume(returning: true) }
    }

    /// Waits for one unit; returns false if the task is cancelled first.
    fileprivate func wait(for account: Account) async -> Bool {
        let number = state.withLock { state in
            state.lastNumber += 1
            return state.lastNumber
        }
        return await withTaskCancellationHandler {
            await withCheckedContinuation { waiter in
                let outcome = state.withLock { state -> Bool? in
                    guard !Task.isCancelled else { return false }
                    guard state.shares.excess(of: 1, for: account) != nil else {
                        state.shares.add(1, to: account)
                        return true
                    }
                    state.waiters[number] = waiter
                    state.queues[account, default: []].append(number)
                    return nil
                }
                if let outcome { waiter.resume(returning: outcome) }
            }
        } onCancel: {
            let waiter = state.withLock { state in
                let waiter = state.waiters.removeValue(forKey: number)
                // Others are skipped when they reach the front, because a search would make a mass cancellation slow.
                while let first = state.queues[account]?.first, state.waiters[first] == nil {
                    state.queues[account]?.removeFirst()
                }
                if state.queues[account]?.isEmpty == true { state.queues[account] = nil }
                return waiter
            }
            waiter?.resume(returning: false)
        }
    }
}

/// The part of a `ResourcePool` that one account may use.
package struct Share: Sendable {
    /// Counts nothing and refuses nothing.
    package static let unlimited = Share(pool: nil, account: .root)

    fileprivate let pool: ResourcePool?
    fileprivate let account: Account

    /// What the account may hold while no other holds anything; nil for no limit.
    package var most: Int? { pool?.most(for: account) }

    /// Returns a charge of nothing, which can grow.
    package func charge() -> Charge { Charge(0, to: self) }

    /// Takes an amount at once.
    package func take(_ amount: Int = 1) throws(ShareExceeded) -> Charge {
        try pool?.take(amount, for: account)
        return Charge(amount, to: self)
    }

    /// Takes one unit, and waits until the share has room for it; `notice` gets the reason when a wait begins and ends.
    ///
    /// - Throws: `CancellationError` if the task is cancelled while it waits.
    package func waitForOne(notice: (_ line: String, _ isOver: Bool) -> Void = { _, _ in }) async throws -> Charge {
        do throws(ShareExceeded) { return try take() } catch {
            let line = "waiting: \(error.reason)"
            notice(line, false)
            defer { notice(line, true) }
            guard await pool?.wait(for: account) == true else { throw CancellationError() }
            return Charge(1, to: self)
        }
    }
}

/// An amount that is charged to a `Share` until `end`, or until the last reference is gone.
package final class Charge: Sendable {
    private let share: Share
    /// Nil after the end.
    private let amount: Mutex<Int?>

    fileprivate init(_ amount: Int, to share: Share) {
        self.share = share
        self.amount = Mutex(amount)
    }

    deinit { end() }

    /// Changes the amount; after an error or the end, it stays as it is.
    package func resize(to wanted: Int) throws(ShareExceeded) { try change { _ in wanted } }

    /// Adds to the amount; after an error or the end, it stays as it is.
    package func add(_ more: Int) throws(ShareExceeded) { try change { $0 + more } }

    /// Returns the amount to the pool.
    package func end() {
        guard let pool = share.pool, let held = amount.withLock({ $0.take() }), held > 0 else { return }
        pool.release(held, of: share.account)
    }

    private func change(_ new: (Int) -> Int) throws(ShareExceeded) {
        guard let pool = share.pool else { return }
        let returned = try amount.withLock { amount throws(ShareExceeded) -> Int in
            guard let held = amount else { return 0 }
            let wanted = new(held)
            if wanted > held { try pool.take(wanted - held, for: share.account) }
            amount = wanted
            return held - wanted
        }
        if returned > 0 { pool.release(returned, of: share.account) }
    }
}

/// An account, or a group that it belongs to, holds all that it may of a resource.
package struct ShareExceeded: Error, Hashable, CustomStringConvertible {
    package let holder: String
    package let limit: Int
    package let unit: String

    /// The limit, without a remedy.
    package var reason: String { "\(holder) may have \(limit) \(unit) on this node" }

    package var description: String { "\(reason), and that share is used up; try again later, or use another node" }
}

/// Divides a bounded resource among accounts, so that none can use it up.
///
/// At each level of its path, an account may hold a fixed part of what its siblings leave of their parent's limit:
///
///     limit(level) = (limit(parent) - held(siblings)) * (1 - reserved(level)), rounded up
///
/// These are the dynamic thresholds of Choudhury and Hahne (IEEE/ACM Transactions on Networking 6(2), 1998), applied to a
/// tree. They need no list of accounts and take nothing back, and no account can take the room of its siblings.
package struct FairShares: Sendable {
    package let capacity: Int
    /// The amount that all accounts hold.
    package private(set) var total = 0
    /// By the names of levels; levels that hold nothing have no entry.
    private var amounts: [String: Int] = [:]

    package init(capacity: Int) { self.capacity = capacity }

    /// Returns what the levels of an account hold, from the widest one.
    package func held(by account: Account) -> [Int] { account.levels.map { amounts[$0.name] ?? 0 } }

    /// Returns the widest level whose limit `amount` more would exceed, with that limit; nil if the amount fits.
    package func excess(of amount: Int, for account: Account) -> (holder: String, limit: Int)? {
        guard amount <= capacity - total else { return ("all clients", capacity) }
        var (limit, heldByParent) = (capacity, total)
        for (level, held) in zip(account.levels, held(by: account)) {
            limit = Self.part(of: max(0, limit - (heldByParent - held)), at: level)
            guard amount <= limit - held else { return (level.name, limit) }
            heldByParent = held
        }
        return nil
    }

    /// Returns what an account may hold while no other holds anything.
    package func most(for account: Account) -> Int { account.levels.reduce(capacity, Self.part) }

    private static func part(of left: Int, at level: Account.Level) -> Int {
        left - left / 8 * level.reservedEighths - left % 8 * level.reservedEighths / 8
    }

    /// Charges an amount without checking the limits; a negative one is returned.
    package mutating func add(_ amount: Int, to account: Account) {
        total += amount
        for level in account.levels {
            let held = amounts[level.name, default: 0] + amount
            precondition(held >= 0, "\(level.name) returned \(-amount), but held \(held - amount)")
            amounts[level.name] = held == 0 ? nil : held
        }
    }
}

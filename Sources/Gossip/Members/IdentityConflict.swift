internal import ClusterModel

/// Resolves a conflict with a clone: another process with this node's identity, from a copied root directory or
/// machine.
///
/// A process that finds its identity in use when it joins is the clone and yields. Any other process reclaims the
/// identity with a higher boot ID. If both have run for long, for example on two sides of a partition, each advances
/// its boot ID once; if the conflict persists, the lower address wins.
struct IdentityConflict: Hashable, Sendable {
    let startedAt: MonotonicInstant
    var isReported = false
    private var defendedAt: MonotonicInstant?
    /// The address that peers had for this identity when this process joined.
    private var before: PeerAddress?
    /// The boot ID to exceed, while a request for a new one is pending at the shell.
    private(set) var bootIDNeededAbove: UInt64?

    /// A process older than this many periods is not a freshly started clone.
    static let newcomerPeriods = 60.0
    /// A second defence within this many periods means that both processes keep defending.
    static let conflictPeriods = 600.0

    enum Answer: Hashable, Sendable { case defend, giveUp }

    init(startedAt: MonotonicInstant) { self.startedAt = startedAt }

    /// Records that a peer knew this identity at another address, with a lower boot ID.
    mutating func recordPreviousAddress(_ address: PeerAddress) {
        // After a defence, the lower boot ID belongs to the clone.
        guard defendedAt == nil else { return }
        before = before ?? address
    }

    /// Decides how to react to a clone that replaced this node in the table, and records a defence.
    ///
    /// Only a copied machine shares the boot ID; the younger process must then stop sending, or it would reuse nonces.
    mutating func answer(
        to address: PeerAddress, sharesBoot: Bool, ownsLowerAddress: Bool, at now: MonotonicInstant, period: Duration
    ) -> Answer {
        let isNewcomer = now - startedAt < period * Self.newcomerPeriods
        if isNewcomer, sharesBoot || before == address { return .giveUp }
        if let defended = defendedAt, now - defended < period * Self.conflictPeriods, !ownsLowerAddress {
            return .giveUp
        }
        defendedAt = now
        return .defend
    }

    /// Whether the pending boot ID is already higher than `theirs`.
    func awaitsBoot(above theirs: UInt64) -> Bool { bootIDNeededAbove.map { $0 >= theirs } ?? false }

    mutating func bootIDNeeded(above theirs: UInt64) {
        precondition(
            !awaitsBoot(above: theirs),
            "a boot id above \(theirs) is asked for, one above \(bootIDNeededAbove ?? 0) awaited")
        bootIDNeededAbove = theirs
    }

    mutating func bootIDAdvanced() { bootIDNeededAbove = nil }
}

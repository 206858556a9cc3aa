/// The results that `peerbuild cache revoke` selects: those that meet all the given conditions.
package struct ResultSelection: Hashable, Sendable {
    /// Who made or imported a result.
    package enum Producer: Hashable, Sendable {
        case build(String)
        /// The verified name of a client.
        case identity(String)
    }

    package var producer: Producer?
    /// Includes its descendants.
    package var scope = CacheScope.root
    /// The first Unix second in which a selected step may have ended.
    package var since: UInt32 = 0
    /// The first Unix second after that period.
    package var before = UInt32.max

    package init(producer: Producer? = nil) { self.producer = producer }
}

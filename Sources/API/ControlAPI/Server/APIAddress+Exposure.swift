package import Interfaces

extension APIAddress {
    /// Rejects plaintext addresses that other machines can reach.
    ///
    /// - Throws: `APIServerError.exposed` for the first address that needs TLS or an explicit permission.
    package static func checkExposure(
        _ addresses: [APIAddress], hasTLS: Bool, allowsPlaintext: Bool
    ) throws(APIServerError) {
        guard !hasTLS, !allowsPlaintext else { return }
        for address in addresses where !address.isLocal { throw .exposed(address) }
    }
}

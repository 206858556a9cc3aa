extension NodeSettings {
    /// The address that stands for the sockets of the service manager alone, as in buildkitd.
    private static let inheritedAddress = "fd://"

    /// Adds the addresses of the sockets that the service manager has passed to those of the client API.
    ///
    /// They are checked like all others from then on. Without other settings they replace the default address.
    mutating func serve(inherited addresses: [String]) throws(NodeConfigurationError) {
        let given = values[.addr] ?? Value(texts: [], origin: "")
        guard !addresses.isEmpty else {
            guard given.texts.contains(Self.inheritedAddress) else { return }
            throw NodeConfigurationError(faults: [
                "\(given.origin): \"fd://\" needs sockets from systemd, and there are none; start the node by its socket unit"
            ])
        }
        let own = given.texts.filter { $0 != Self.inheritedAddress && !addresses.contains($0) }
        let origin = own.isEmpty ? "the socket unit" : given.origin + " or the socket unit"
        set(.addr, addresses + own, origin: origin, isFromFile: given.isFromFile)
    }
}

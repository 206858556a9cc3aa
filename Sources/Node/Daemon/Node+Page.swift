internal import ClusterModel

extension Node {
    /// Where a browser finds this node's HTTP port, such as `http://127.0.0.1:7980`; nil when the node serves none.
    ///
    /// A port on all interfaces is named with the host that peers use.
    package var pageURL: String? {
        guard var address = settings.process.httpAddress else { return nil }
        if address.host == "0.0.0.0" || address.host == "::" { address.host = peers.address.host }
        return "\(settings.process.httpHasTLS ? "https" : "http")://\(address)"
    }
}

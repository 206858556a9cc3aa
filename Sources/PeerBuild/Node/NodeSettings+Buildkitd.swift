internal import OCI
internal import Interfaces
internal import Worker

extension NodeSettings.Check {
    /// Reads the settings that exist for buildkitd's sake; call it after the network and the entitlements are read.
    mutating func readBuildkitdSettings(_ result: inout NodeConfiguration) {
        result.socketUser = id(.socketUser)
        result.socketGroup = id(.socketGroup)
        if text(.dockerfileFrontend) != nil { result.frontends.allowsDockerfile = flag(.dockerfileFrontend) }
        if text(.gatewayFrontend) != nil { result.frontends.allowsImages = flag(.gatewayFrontend) }
        for text in texts(.frontendRepository) ?? [] {
            if let reference = try? Reference(parsing: text) {
                result.frontends.repositories.insert(reference.name)
            } else {
                fault(.frontendRepository, text, "must be the name of a repository, such as docker/dockerfile")
            }
        }
        // buildkitd lets steps out only through its recording proxy. A node has none, so it lets nothing out.
        guard flag(.proxyNetwork), let origin = settings.values[.proxyNetwork]?.origin else { return }
        result.networkMode = .none
        result.entitlements.remove(.networkHost)
        result.remarks.append(
            "\(origin): PeerBuild has no recording proxy, so steps on this node get no network; "
                + "remove the key to give them direct access")
    }

    /// Whether a client address without client authentication gets only a warning.
    ///
    /// buildkitd serves such an address. A node with a cluster key refuses it, as it would open the other nodes too.
    func toleratesExposure(of address: String, _ result: inout NodeConfiguration) -> Bool {
        guard let value = settings.values[.addr], value.isFromFile, result.clusterKeyFile == nil else { return false }
        result.toleratesExposedClients = true
        result.remarks.append(
            "\(value.origin): anyone who reaches \(address) can run builds; set ca, cert and key in [grpc.tls]")
        return true
    }

    /// Nil for a negative id, which leaves the owner as it is.
    private mutating func id(_ key: NodeSettings.Key) -> UInt32? {
        guard let text = text(key) else { return nil }
        if Int32(text) == nil { fault(key, text, "must be a numeric id") }
        return UInt32(text)
    }
}

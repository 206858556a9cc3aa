internal import Cluster

extension NodeConfiguration {
    /// Nil for a node that does not authenticate clients, and so has no CA to file revocations under.
    var revocationsOutsideRoot: RevocationDirectory? {
        guard api.authenticatesClients, let authority = api.tlsCA else { return nil }
        return RevocationDirectory(
            path: revocationDirectory, authorityFile: authority, clusterName: cluster.name, nodeName: name)
    }

    var mapStorage: any MapStorage {
        let inRoot: MapDirectory = MapDirectory(root: root)
        guard let outside = revocationsOutsideRoot else { return inRoot }
        return RevocationKeepingStorage(root: inRoot, outside: outside)
    }
}

package import ClusterModel

/// The reason why a node cannot start or perform a request.
package enum NodeError: Error, CustomStringConvertible {
    case rootInUse(String)
    case root(String, String)
    case publicBind(PeerAddress)
    case nothingToAdvertise(PeerAddress)
    case unknownMember(String)

    package var description: String {
        switch self {
        case .rootInUse(let root):
            "another node\(RootMetadata(root: root).lastName.map { ", \($0)," } ?? "") uses the root directory \(root); "
                + "stop it, or use another --root"
        case .root(let root, let why): "the root directory \(root) cannot be used: \(why)"
        case .publicBind(let address):
            "without --cluster-key-file a node binds to loopback only, and \(address) is not; "
                + "create a key with `peerbuild keygen`, or bind to 127.0.0.1"
        case .nothingToAdvertise(let address):
            "\(address) is a wildcard address, and this machine has no address that peers can reach; "
                + "set one with --advertise, or bind to one with --bind"
        case .unknownMember(let name): "no node is named \"\(name)\"; `peerbuild status` lists the nodes"
        }
    }
}
